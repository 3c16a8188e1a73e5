# SPDX-License-Identifier: Apache-2.0
trapping_messages = custom_target(input: 'trapping.fbs', kwargs: compile_schema)
trapping_library = shared_library('trapping', 'library.cpp', cpp_args: '-g')
trapping = []
foreach level : ['0', '2']
  trapping += executable('trapping_O' + level, 'trapping.cpp', trapping_messages, link_with: trapping_library,
    dependencies: [tools_dep, actor_code_dep], override_options: 'optimization=' + level)
endforeach
