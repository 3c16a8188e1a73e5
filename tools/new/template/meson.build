project('project-name', 'cpp', default_options: ['buildtype=debugoptimized', 'warning_level=2'])

# Uses an installed lockstep, or else the sources in subprojects/lockstep.
lockstep = dependency('lockstep')
messages = custom_target(input: 'messages.fbs', output: ['messages_generated.h', 'messages_bfbs_generated.h'],
  command: [lockstep.get_variable('flatc'), '-o', '@OUTDIR@', '@INPUT@'])
common = declare_dependency(sources: messages, dependencies: lockstep, compile_args: '-std=c++23')

actors = static_library('actors', 'counter.cpp', cpp_pch: 'pch/sdk.hpp', pic: false, dependencies: common)
program = executable('project-name', 'main.cpp', link_with: actors, dependencies: common)

test('unit', executable('project-name-test', 'counter_test.cpp', link_with: actors, dependencies: common))
test('lint', program, args: 'lint', timeout: 300)
test('replay', find_program('replay_test.sh'), args: program, timeout: 300)
