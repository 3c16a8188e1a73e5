# SPDX-License-Identifier: Apache-2.0
canvas = executable('canvas', 'canvas.cpp', custom_target(input: 'catalog.fbs', kwargs: compile_schema),
  dependencies: [drawing_dep, tools_dep, cold_pch_dep], override_options: cold_code)
