# SPDX-License-Identifier: Apache-2.0
fault_matrix_dep = declare_dependency(include_directories: '.',
  sources: custom_target('fault_matrix_messages', input: 'fault_matrix.fbs', kwargs: compile_schema))
fault_matrix = []
foreach release : ['1', '2']
  fault_matrix += executable('fault_matrix-' + release, 'fault_matrix.cpp', cpp_args: '-DFAULT_MATRIX_RELEASE=' + release,
    dependencies: [fault_matrix_dep, tools_dep, cold_pch_dep], override_options: cold_code)
endforeach
