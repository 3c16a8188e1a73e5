# SPDX-License-Identifier: Apache-2.0
bank_messages = custom_target('bank_messages', input: 'bank.fbs', kwargs: compile_schema)
bank_dep = declare_dependency(sources: bank_messages, include_directories: '.')
wallets_messages = custom_target('wallets_messages', input: 'wallets.fbs', kwargs: compile_schema)
wallets = executable('wallets', 'wallets.cpp', wallets_messages, dependencies: [tools_dep, actor_code_dep])
bank = executable('bank', 'bank.cpp', bank_messages, wallets_messages, dependencies: [tools_dep, actor_code_dep])
bank_tests = files('bank_test.cpp')
