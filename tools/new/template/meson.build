project('project-name', 'cpp', default_options: ['buildtype=debugoptimized', 'warning_level=2'])

# Uses an installed lockstep, or else the sources in subprojects/lockstep.
lockstep = dependency('lockstep')
messages = custom_target(input: 'messages.fbs', output: ['messages_generated.h', 'messages_bfbs_generated.h'],
  command: [lockstep.get_variable('flatc'), '-o', '@OUTDIR@', '@INPUT@'])
common = declare_dependency(sources: messages, dependencies: lockstep, compile_args: '-std=c++23')

handlers = files('counter.cpp')
actors = static_library('actors', handlers, cpp_pch: 'pch/sdk.hpp', pic: false, dependencies: common)
program = executable('project-name', 'main.cpp', link_with: actors, dependencies: common)
# The same program, with instrumentation that guides `explore`.
explorer = executable('project-name-explore', 'main.cpp', handlers, cpp_pch: 'pch/sdk.hpp', dependencies: common,
  cpp_args: '-fsanitize-coverage=trace-pc,trace-cmp')

test('unit', executable('project-name-test', 'counter_test.cpp', link_with: actors, dependencies: common))
test('explore', explorer, args: ['explore', '--runs', '1000', '--seed', '1', '--strict'], timeout: 300)
test('lint', program, args: 'lint', timeout: 300)
test('replay', find_program('replay_test.sh'), args: program, timeout: 300)
