# SPDX-License-Identifier: Apache-2.0
ledger_example_messages = custom_target('ledger_example_messages', input: 'ledger.fbs', kwargs: compile_schema)
ledger_example_dep = declare_dependency(sources: ledger_example_messages, include_directories: '.')
ledger_example = executable('ledger', 'ledger.cpp', dependencies: [ledger_example_dep, tools_dep, actor_pch_dep])
