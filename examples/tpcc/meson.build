# SPDX-License-Identifier: Apache-2.0
tpcc_messages = custom_target('tpcc_messages', input: 'tpcc.fbs', kwargs: compile_schema)
tpcc_messages_dep = declare_dependency(sources: tpcc_messages, include_directories: '.')

# The handlers, shared by the server and the instruction gate.
tpcc_lib = static_library('tpcc', 'consistency.cpp', 'loading.cpp', 'transactions.cpp',
  dependencies: [tpcc_messages_dep, actors_dep, actor_code_dep])
tpcc_dep = declare_dependency(link_with: tpcc_lib, dependencies: [tpcc_messages_dep, actors_dep])

tpcc = executable('tpcc', 'tpcc.cpp', dependencies: [tpcc_dep, tools_dep, actor_code_dep], override_options: cold_code)
