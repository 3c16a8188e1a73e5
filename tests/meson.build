# SPDX-License-Identifier: Apache-2.0
# Every test needs a suite, because ./dev selects the tests by their suites.
python = find_program('python3')

# Tests that compile code run the compiler without the cache of ./dev.
compiler_command = []
foreach word : cpp.cmd_array()
  compiler_command += word.endswith('/ccache.sh') ? [] : word
endforeach

# Usage: test(NAME, python, args: [pytest, files('NAME_test.py')], env: pytest_env, depends: PROGRAMS)
pytest = ['-m', 'pytest']
pytest_env = {'TEST_BUILD': meson.project_build_root(), 'CXX': ' '.join(compiler_command)}

# By default, Meson makes malloc fill every block, which exposes reads of uninitialised memory (mallopt(3)). Filling the
# buffers of a node makes it start four times slower, so only the tests that list `fill_heap` do that.
add_test_setup('default', is_default: true, env: ['MALLOC_PERTURB_=0'])
fill_heap = ['MALLOC_PERTURB_=165']
# The sanitizers have their own operator new[].
lazy_fill_dep = get_option('b_sanitize') != 'none' ? [] : declare_dependency(
  link_whole: static_library('lazy_fill', 'lazy_fill.cpp', dependencies: root_dep))

cpp.has_header('doctest/doctest.h', required: true)
doctest_dep = declare_dependency(
  link_with: static_library('doctest_main', 'doctest_main.cpp', override_options: 'optimization=0'))

# Simulated disks, networks and engines from the testing/ folders.
fakes_lib = static_library('lockstep_fakes', fakes, dependencies: [runtime_dep, pch_dep])
fakes_dep = declare_dependency(link_with: fakes_lib, sources: test_messages)

subdir('fuzz')

# Unit tests are stored beside their subjects and listed in each folder's meson.build. NAME becomes tests/NAME_test.
unit_programs = {
  # The code that a serving node runs. .ci/run repeats these tests under the sanitizers.
  'node': [[base_tests, actors_tests, journal_tests, consensus_tests, protocols_tests, server_tests, hostile_tests,
      runtime_tests, io_test_support], [server_dep, drawing_dep, hostile_dep, lazy_fill_dep]],
  # The libraries that applications call.
  'library': [[clients_tests, test_kit_tests, bank_tests], [tools_dep, drawing_dep, bank_dep, regions_dep, kv_dep, lazy_fill_dep]],
  # ./dev test does not build this program. It also has the cases of library_test.
  'tools': [[replay_tests, backup_tests, tools_tests, matching_engine_tests],
    [tools_dep, drawing_dep, bank_dep, regions_dep, kv_dep, matching_dep, lazy_fill_dep]],
  # Concurrent code from all folders. ThreadSanitizer builds only this program.
  'threads': [[threads_tests, io_test_support], [server_dep, load_dep, bank_dep, kv_dep]],
  # These tests replace operator new.
  'allocation': [allocation_tests, replay_dep],
  # These tests fork, so their process must have no other threads.
  'seccomp': [[seccomp_tests, io_test_support], runtime_dep],
}
foreach name, parts : unit_programs
  set_variable(name + '_test', executable(name + '_test', parts[0],
    objects: name == 'tools' ? library_test.extract_all_objects(recursive: false) : [],
    dependencies: [parts[1], fakes_dep, doctest_dep, tool_pch_dep], override_options: tool_code + ['unity_size=80']))
endforeach

# Each test is a program, a suite, and the source files whose cases it runs.
unit_tests = {
  'actors': [node_test, 'node', 'actors/*'],
  'allocation': [allocation_test, 'unit', '*'],
  'backup': [tools_test, 'tools', 'backup/*'],
  'bank': [library_test, 'unit', 'examples/bank/*'],
  'base': [node_test, 'node', 'base/*'],
  'clients': [library_test, 'unit', 'clients/*'],
  'consensus': [node_test, 'node', 'consensus/*'],
  'hostile': [node_test, 'node', 'tests/fuzz/*'],
  'journal': [node_test, 'node', 'journal/*'],
  'matching_engine': [tools_test, 'tools', 'examples/matching_engine/*'],
  'protocols': [node_test, 'node', 'protocols/*'],
  'replay': [tools_test, 'tools', 'replay/*'],
  'runtime': [node_test, 'node', 'runtime/*'],
  'seccomp': [seccomp_test, 'node', '*'],
  'server': [node_test, 'node', 'server/*'],
  'test_kit': [library_test, 'unit', 'test_kit/*'],
  'threads': [threads_test, 'node', '*'],
  'tools': [tools_test, 'tools', 'tools/*'],
}
foreach name, parts : unit_tests
  options = {'workdir': meson.project_source_root(), 'timeout': 600, 'env': fill_heap}
  filter = '-sf=' + parts[2]  # A later -sf replaces this one.
  test(name, parts[0], args: [filter, '--test-suite-exclude=campaign'], suite: parts[1], kwargs: options,
    priority: name in ['replay', 'runtime', 'server', 'threads'] ? 5 : 0)
  # A slow case has doctest::test_suite("campaign"), and its test must be listed here.
  if name in ['allocation', 'server', 'test_kit']
    test(name + '_campaign', parts[0], args: [filter, '--test-suite=campaign'], suite: 'campaign', kwargs: options)
  endif
endforeach

# The sanitizers report a null dereference themselves.
foreach level : get_option('b_sanitize') == 'none' ? ['0', '2'] : []
  test('null_trap_O' + level, executable('null_trap_O' + level, '../runtime/crash/null_trap_test.cpp', test_messages,
    dependencies: [replay_dep, doctest_dep, actor_code_dep], override_options: 'optimization=' + level), suite: 'unit')
endforeach

subdir('determinism')
subdir('programs')
subdir('simulator')
subdir('simulation')
if not get_option('unit_only')
  test('layers', python, args: [pytest, files('layers_test.py')], suite: 'source')
  test('docs', python, args: [pytest, files('docs_test.py')], suite: 'source')
  test('toolchain', python, args: [pytest, files('toolchain_test.py')], suite: 'source')
  test('compile_errors', python, args: [pytest, files('compile_errors_test.py')], env: pytest_env, depends: test_messages,
    suite: 'end_to_end', timeout: 300, priority: 10)
  test('compiler_options', find_program('compiler_options_test.sh'), args: compiler_command, suite: 'source')
  subdir('campaigns')
  subdir('divergence')
  subdir('explore')
  subdir('end_to_end')
  subdir('faults')
  subdir('golden')
  subdir('vm')
endif
