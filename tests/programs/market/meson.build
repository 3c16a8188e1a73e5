# SPDX-License-Identifier: Apache-2.0
# g++ would give the equal code of two lines one address, and the tests expect the exact line of each fault.
market = executable('market', 'market.cpp', custom_target('market_messages', input: 'market.fbs', kwargs: compile_schema),
  dependencies: [tools_dep, actor_code_dep], override_options: ['optimization=2'],
  cpp_args: cpp.get_supported_arguments('-fno-crossjumping', '-fno-tree-tail-merge'))
