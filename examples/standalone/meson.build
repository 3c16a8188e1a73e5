# SPDX-License-Identifier: Apache-2.0
project('shelf', 'cpp', default_options: ['buildtype=debugoptimized'])
add_project_arguments('-std=c++23', language: 'cpp')

# Uses an installed lockstep, or else the sources in subprojects/lockstep.
lockstep = dependency('lockstep')

messages = custom_target(input: 'shelf.fbs', output: ['shelf_generated.h', 'shelf_bfbs_generated.h'],
  command: [find_program('flatc'), lockstep.get_variable('flatc_options').split(), '-o', '@OUTDIR@', '@INPUT@'])

executable('shelf', 'shelf.cpp', messages, dependencies: lockstep)
executable('shelf_client', 'shelf_client.cpp', messages, dependencies: lockstep)
test('shelf', executable('shelf_test', 'shelf_test.cpp', messages, dependencies: lockstep))
