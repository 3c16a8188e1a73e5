# SPDX-License-Identifier: Apache-2.0
foreach release : ['1', '2']
  executable('venue-' + release, 'venue_node.cpp', cpp_args: '-DVENUE_RELEASE=' + release,
    dependencies: [venue_dep, tools_dep, actor_code_dep], build_by_default: false)
endforeach
