# SPDX-License-Identifier: Apache-2.0
inspected_messages = custom_target(input: 'inspected.fbs', kwargs: compile_schema)
inspected = []
foreach level : ['0', '3']
  inspected += executable('inspected_O' + level, 'inspected.cpp', inspected_messages,
    cpp_args: cpp.get_supported_arguments('-fno-devirtualize-speculatively'),  # As in the project template.
    dependencies: [redis_dep, tools_dep, actor_code_dep], override_options: 'optimization=' + level)
endforeach
