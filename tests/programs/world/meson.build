# SPDX-License-Identifier: Apache-2.0
worlds = []
if not box2d_dep.found()
  subdir_done()
endif
# The pods of release 2 accelerate twice as fast.
world_sources = ['world.cpp', custom_target('world_messages', input: 'world.fbs', kwargs: compile_schema)]
foreach header : ['bot.hpp', 'physics.hpp', 'world.hpp']
  world_sources += custom_target(input: '../../../examples/game' / header, output: 'second_' + header, capture: true,
    command: ['sed', 's/"world.hpp"/"second_world.hpp"/; s/pod_acceleration = /&2 * /', '@INPUT@'])
endforeach
foreach release : ['1', '2']
  worlds += executable('world-' + release, world_sources, cpp_args: '-DWORLD_RELEASE=' + release,
    dependencies: [box2d_dep, tools_dep, actor_code_dep], override_options: 'optimization=0')
endforeach
