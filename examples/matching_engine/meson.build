# SPDX-License-Identifier: Apache-2.0
matching_messages = custom_target('matching_messages', input: 'matching_engine.fbs', kwargs: compile_schema)
matching_messages_dep = declare_dependency(sources: matching_messages, include_directories: '.')

# The order book and the order generator, shared by the server, the tests and the benchmarks.
matching_lib = static_library('matching', 'book.cpp', 'exchange.cpp', 'flow_run.cpp', 'lobster.cpp', 'order_flow.cpp',
  dependencies: [matching_messages_dep, actors_dep, actor_pch_dep])
matching_dep = declare_dependency(link_with: matching_lib, dependencies: [matching_messages_dep, actors_dep])

matching_engine = executable('matching_engine', 'matching_engine.cpp', 'commands.cpp', 'depth_command.cpp',
  'generate_command.cpp', 'import_command.cpp',
  dependencies: [matching_dep, tools_dep, actor_pch_dep])

matching_engine_tests = files(
  'book_test.cpp',
  'exchange_test.cpp',
  'execution_report_test.cpp',
  'lobster_test.cpp',
  'order_book_test.cpp',
  'order_flow_test.cpp',
)
