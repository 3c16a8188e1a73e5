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
add_test_setup('default', is_default: true, env: ['MALLOC_PERTURB_=0', 'LOCKSTEP_CACHE='])
fill_heap = ['MALLOC_PERTURB_=165']

cpp.has_header('doctest/doctest.h', required: true)
doctest_dep = declare_dependency(
  link_with: static_library('doctest_main', 'doctest_main.cpp', override_options: 'optimization=0'))

# Simulated disks, networks and engines from the testing/ folders.
fakes_lib = static_library('lockstep_fakes', fakes, dependencies: [runtime_dep, pch_dep])
fakes_dep = declare_dependency(link_with: fakes_lib, sources: test_messages)

# Unit tests are stored beside their subjects and listed in each folder's meson.build. NAME becomes tests/NAME_test.
unit_tests = {
  'base': [base_tests, base_dep],
  'actors': [[actors_tests, test_messages], actors_dep],
  'clients': [clients_tests, clients_dep],
  'journal': [journal_tests, [journal_dep, fakes_dep]],
  'runtime': [[runtime_tests, io_test_support], [server_dep, test_kit_dep, fakes_dep]],
  'replay': [replay_tests, [test_kit_dep, drawing_dep, fakes_dep]],
  'backup': [backup_tests, [backup_dep, fakes_dep]],
  'test_kit': [test_kit_tests, [test_kit_dep, drawing_dep, fakes_dep]],
  'protocols': [protocols_tests, [test_kit_dep, drawing_dep, fakes_dep]],
  'server': [server_tests, [server_dep, test_kit_dep, fakes_dep]],
  'tools': [tools_tests, [tools_dep, fakes_dep, drawing_dep, kv_dep]],
  'bank': [bank_tests, [bank_dep, regions_dep, test_kit_dep]],
  'matching_engine': [matching_engine_tests, [matching_dep, test_kit_dep, fakes_dep]],
  # Concurrent code from all folders. ThreadSanitizer builds only this program.
  'threads': [[threads_tests, io_test_support], [server_dep, test_kit_dep, load_dep, fakes_dep, bank_dep, kv_dep]],
  # These tests replace operator new.
  'allocation': [allocation_tests, [test_kit_dep, fakes_dep]],
  # These tests fork, so their process must have no other threads.
  'seccomp': [[seccomp_tests, io_test_support], [runtime_dep, fakes_dep]],
}
unit_tests += {'consensus': [consensus_tests, [consensus_dep, fakes_dep]]}
# The suite `node` has the unit tests of the code that a serving node runs. .ci/run repeats them under the sanitizers.
node_tests = ['actors', 'base', 'consensus', 'journal', 'protocols', 'runtime', 'seccomp', 'server', 'threads']
io_test_programs = []
# A slow case has doctest::test_suite("campaign"), and its program must be listed below.
foreach name, parts : unit_tests
  program = executable(name + '_test', parts[0], dependencies: [parts[1], doctest_dep, test_pch_dep],
    override_options: 'optimization=0')
  test(name, program, suite: name in node_tests ? 'node' : 'unit', workdir: meson.project_source_root(), timeout: 600,
    args: '--test-suite-exclude=campaign', env: fill_heap, priority: name in ['replay', 'runtime', 'server', 'threads'] ? 5 : 0)
  io_test_programs += name in ['runtime', 'seccomp', 'threads'] ? program : []
  if name in ['allocation', 'server', 'test_kit']
    test(name + '_campaign', program, args: '--test-suite=campaign', suite: 'campaign', timeout: 600, env: fill_heap)
  endif
endforeach

# The sanitizers report a null dereference themselves.
foreach level : get_option('b_sanitize') == 'none' ? ['0', '2'] : []
  test('null_trap_O' + level, executable('null_trap_O' + level, '../runtime/crash/null_trap_test.cpp', test_messages,
    dependencies: [test_kit_dep, doctest_dep, actor_code_dep], override_options: 'optimization=' + level), suite: 'unit')
endforeach

subdir('determinism')
subdir('programs')
subdir('fuzz')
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
