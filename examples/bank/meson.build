# SPDX-License-Identifier: Apache-2.0
bank_messages = custom_target('bank_messages', input: 'bank.fbs', kwargs: compile_schema)
bank_dep = declare_dependency(sources: bank_messages, include_directories: '.')
wallets_messages = custom_target('wallets_messages', input: 'wallets.fbs', kwargs: compile_schema)
wallets = executable('wallets', 'wallets.cpp', wallets_messages, dependencies: [tools_dep, actor_pch_dep])
# The demo builds no other actor code, so precompiling the header would cost it more than it saves.
bank = executable('bank', 'bank.cpp', bank_messages, wallets_messages, dependencies: [tools_dep, actor_code_dep])
regions_messages = custom_target('regions_messages', input: 'regions.fbs', kwargs: compile_schema)
regions_dep = declare_dependency(sources: regions_messages, include_directories: '.')
regions = executable('regions', 'regions.cpp', regions_messages, dependencies: [tools_dep, actor_pch_dep])
bank_tests = files('bank_test.cpp', 'regions_test.cpp')
