# SPDX-License-Identifier: Apache-2.0
# The project template is embedded, so that `lockstep new` needs no installed files.
template_files = ''
foreach name : ['.gitignore', 'CMakeLists.txt', 'README.md', 'counter.cpp', 'counter.hpp', 'counter_test.cpp', 'main.cpp',
    'meson.build', 'messages.fbs', 'pch/sdk.hpp', 'replay_test.sh']
  template_files += '{"' + name + '", R"template(' + import('fs').read('template' / name) + ')template"},'
endforeach
configure_file(input: 'template_files.hpp.in', output: 'template_files.hpp', configuration: {'files': template_files})
