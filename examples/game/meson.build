# SPDX-License-Identifier: Apache-2.0
game = []
box2d_dep = dependency('box2d', version: ['>=2.4', '<3'], method: 'pkg-config', required: false)
if not box2d_dep.found()
  warning('Box2D 2.4 is not installed, so examples/game will not be built and its tests will be skipped')
  subdir_done()
endif
game_messages = custom_target('game_messages', input: 'game.fbs', kwargs: compile_schema)
game = executable('game', 'game.cpp', game_messages, dependencies: [box2d_dep, tools_dep, actor_pch_dep])
