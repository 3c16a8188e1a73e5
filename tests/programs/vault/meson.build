# SPDX-License-Identifier: Apache-2.0
vault = executable('vault', 'vault.cpp', custom_target(input: 'vault.fbs', kwargs: compile_schema),
  dependencies: [redis_dep, tools_dep, cold_pch_dep], override_options: cold_code)
