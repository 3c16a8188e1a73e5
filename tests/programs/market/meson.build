# SPDX-License-Identifier: Apache-2.0
market = executable('market', 'market.cpp', custom_target('market_messages', input: 'market.fbs', kwargs: compile_schema),
  dependencies: [tools_dep, actor_code_dep], override_options: ['optimization=2'])
