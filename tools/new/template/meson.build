project('project-name', 'cpp', default_options: ['buildtype=debugoptimized', 'warning_level=2', 'b_pie=true'])

# Uses an installed lockstep, or else the sources in subprojects/lockstep.
lockstep = dependency('lockstep')
flatc = lockstep.get_variable('flatc').replace('\\ ', ' ')  # pkg-config escapes the spaces in a path.
messages = custom_target(input: 'messages.fbs',
  output: ['messages_generated.h', 'messages_bfbs_generated.h', 'messages_fields_generated.h'],
  command: [flatc, '-o', '@OUTDIR@', '@INPUT@'])
# Targets wait for this file, which never changes. An edit of the schema therefore keeps the precompiled headers.
generated = custom_target(output: 'generated.stamp', depends: messages, command: ['touch', '-a', '@OUTPUT@'])
# `lint` and the debugger need debug information. g++ would only warn when a named field narrows an integer. If it merged
# equal handlers, the debugger would confuse them. If it guessed virtual calls, `lint` would report the guesses.
options = ['-std=c++23', '-g', '-Werror=narrowing']
options += meson.get_compiler('cpp').get_supported_arguments('-fno-ipa-icf', '-fno-devirtualize-speculatively')
common = declare_dependency(sources: generated, dependencies: lockstep, compile_args: options)

handlers = files('counter.cpp')

# Debian's hardening options. lockstep adds those of the linker. glibc can fortify only optimised code.
hardening = ['-fstack-protector-strong', '-fstack-clash-protection', '-Wformat', '-Werror=format-security',
  host_machine.cpu_family() == 'aarch64' ? '-mbranch-protection=standard' : '-fcf-protection']
if get_option('optimization') not in ['0', 'plain']
  hardening += ['-U_FORTIFY_SOURCE', '-D_FORTIFY_SOURCE=2']
endif

# The optimised server. `meson compile` builds it, and `meson test` does not.
executable('project-name', 'main.cpp', handlers, cpp_pch: 'pch/sdk.hpp', cpp_args: hardening, dependencies: common)

# The tests compile each source once: without optimisation, and with instrumentation that guides `explore`.
for_tests = static_library('for_tests', 'main.cpp', 'counter_test.cpp', handlers, cpp_pch: 'pch/sdk.hpp', pic: false,
  dependencies: common, override_options: 'optimization=0', cpp_args: '-fsanitize-coverage=trace-pc,trace-cmp')
fast_linker = meson.get_compiler('cpp').first_supported_link_argument('-fuse-ld=mold', '-fuse-ld=lld', '-fuse-ld=gold')
unit = executable('project-name-test', objects: for_tests.extract_objects('counter_test.cpp', handlers),
  dependencies: lockstep, link_args: fast_linker)
explorer = executable('project-name-explore', objects: for_tests.extract_objects('main.cpp', handlers),
  dependencies: lockstep, link_args: fast_linker)

test('unit', unit)
test('explore', explorer, args: ['dev', 'explore', '--runs', '1000', '--seed', '1', '--strict'], timeout: 300)
test('lint', explorer, args: ['dev', 'lint'], timeout: 300)
test('replay', find_program('replay_test.sh'), args: explorer, timeout: 300)
