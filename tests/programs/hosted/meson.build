# SPDX-License-Identifier: Apache-2.0
hosted_sources = ['hosted.cpp', custom_target('hosted_messages', input: 'hosted.fbs', kwargs: compile_schema)]
foreach header : ['book.hpp', 'engine.hpp']
  hosted_sources += custom_target(input: ['plant.sed', '../../../examples/venue' / header], output: 'planted_' + header,
    command: ['sed', '-f', '@INPUT@'], capture: true)
endforeach
hosted = []
foreach release : ['1', '2']
  hosted += executable('hosted-' + release, hosted_sources, cpp_args: '-DHOSTED_RELEASE=' + release,
    dependencies: [venue_dep, tools_dep, actor_code_dep], override_options: 'optimization=1')
endforeach
