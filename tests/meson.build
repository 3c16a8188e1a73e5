# SPDX-License-Identifier: Apache-2.0
# Every test needs a suite, because ./dev selects the tests by their suites.
python = find_program('python3')

# Tests that compile code run the compiler without the cache of ./dev.
compiler_command = []
foreach word : cpp.cmd_array()
  compiler_command += word.endswith('/launcher.py') ? [] : word
endforeach

# Usage: test(NAME, python, args: [pytest, files('NAME_test.py')], env: pytest_env, depends: PROGRAMS)
pytest = ['-m', 'pytest']
pytest_env = {'TEST_BUILD': meson.project_build_root(), 'CXX': ' '.join(compiler_command)}

# By default, Meson makes malloc fill every block, which exposes reads of uninitialised memory (mallopt(3)). Filling the
# buffers of a node makes it start four times slower, so only the tests that list `fill_heap` do that.
add_test_setup('default', is_default: true, env: ['MALLOC_PERTURB_=0'], exclude_suites: ['torture', 'torture_short'])
fill_heap = ['MALLOC_PERTURB_=165']
# The sanitizers have their own operator new[].
lazy_fill_dep = get_option('b_sanitize') != 'none' ? [] : declare_dependency(
  link_whole: static_library('lazy_fill', 'lazy_fill.cpp', dependencies: root_dep))

cpp.has_header('doctest/doctest.h', required: true)
# With clang, doctest 2.4 includes <ciso646>, which has a #warning. Its macros use __COUNTER__.
doctest_args = cpp.get_id() == 'clang' ? ['-Wno-cpp', '-Wno-c2y-extensions'] : []
doctest_dep = declare_dependency(compile_args: doctest_args,
  link_with: static_library('doctest_main', 'doctest_main.cpp', cpp_args: doctest_args, override_options: 'optimization=0'))

# Simulated disks, networks and engines from the testing/ folders.
disk_fakes_dep = declare_dependency(dependencies: journal_dep,
  link_with: static_library('lockstep_disk_fakes', disk_fakes, dependencies: [journal_dep, pch_dep]))
fakes_lib = static_library('lockstep_fakes', fakes, dependencies: [cluster_dep, pch_dep])
fakes_dep = declare_dependency(link_with: fakes_lib, sources: test_messages, dependencies: disk_fakes_dep)

subdir('fuzz')

io_support_dep = declare_dependency(link_with: static_library('io_test_support', io_test_support,
  cpp_args: doctest_args, dependencies: [runtime_dep, tool_pch_dep], override_options: tool_code))
heap_count_dep = declare_dependency(link_whole: static_library('heap_count', heap_count, dependencies: root_dep,
  override_options: tool_code))

# Unit tests are stored beside their subjects and listed in each folder's meson.build. NAME becomes the test NAME and the
# program tests/NAME_test. Each row has the suite, the source lists that are compiled as units, and the dependencies.
common_deps = [fakes_dep, lazy_fill_dep]
unit_tests = {
  # The code that a serving node runs.
  'actors': ['node', [containers_tests, actors_tests],
    [actors_dep, lazy_fill_dep, declare_dependency(sources: [test_messages, float_messages])]],
  'base': ['node', [base_tests], [base_dep, lazy_fill_dep]],
  'consensus': ['node', [consensus_tests], [consensus_dep, common_deps]],
  'hostile': ['node', [hostile_tests], [hostile_dep, common_deps]],
  'journal': ['node', [journal_tests], [disk_fakes_dep, lazy_fill_dep]],
  'protocols': ['node', [protocols_tests + redis_tests],
    [redis_dep, test_kit_dep, drawing_dep, common_deps, declare_dependency(sources: quotes_messages)]],
  'runtime': ['node', [runtime_core_tests + cluster_tests, runtime_executor_tests, runtime_perimeter_tests],
    [test_kit_dep, clients_dep, io_support_dep, common_deps]],
  'server': ['node', [server_tests], [server_dep, common_deps]],
  # These tests fork, so their process must have no other threads.
  'seccomp': ['node', [seccomp_tests], [runtime_dep, io_support_dep, fakes_dep]],
  # Concurrent code from all folders. ThreadSanitizer builds only this program.
  'threads': ['node', [threads_tests], [server_dep, load_dep, bank_dep, kv_dep, io_support_dep, fakes_dep]],

  # These tests replace operator new.
  'allocation': ['unit', [allocation_tests], [test_kit_dep, fakes_dep, heap_count_dep]],
  # The libraries that applications call.
  'bank': ['unit', [bank_tests], [test_kit_dep, bank_dep, regions_dep, common_deps]],
  'clients': ['unit', [clients_tests], [clients_dep, runtime_dep, common_deps]],
  'test_kit': ['unit', [test_kit_tests], [test_kit_dep, common_deps]],

  'backup': ['tools', [backup_tests], [test_kit_dep, common_deps]],
  'matching_engine': ['tools', [matching_engine_tests], [test_kit_dep, matching_dep, common_deps]],
  'outbox_actor': ['tools', [outbox_tests], [test_kit_dep, outbox_dep, common_deps]],
  'replay': ['tools', [replay_tests], [test_kit_dep, drawing_dep, common_deps]],
  'tools': ['tools', [tools_tests], [tools_dep, drawing_dep, bank_dep, kv_dep, common_deps]],
}
test_files = []  # See one_file/meson.build.
foreach name, row : unit_tests
  arguments = {'dependencies': [row[2], json_dep, doctest_dep, tool_pch_dep], 'override_options': tool_code}
  objects = []
  foreach sources : row[1]
    unit = static_library('@0@_tests_@1@'.format(name, objects.length()), sources, kwargs: arguments, build_by_default: false)
    objects += unit.extract_all_objects(recursive: false)
    test_files += {'test': name, 'files': sources, 'arguments': arguments}
  endforeach
  program = executable(name + '_test', objects: objects, kwargs: arguments)
  set_variable(name + '_test', program)

  options = {'workdir': meson.project_source_root(), 'timeout': 600, 'env': fill_heap}
  test(name, program, args: '--test-suite-exclude=campaign', suite: row[0], kwargs: options,
    priority: name in ['replay', 'runtime', 'server', 'threads'] ? 5 : 0)
  # A slow case has doctest::test_suite("campaign"), and its test must be listed here.
  if name in ['allocation', 'server', 'test_kit']
    test(name + '_campaign', program, args: '--test-suite=campaign', suite: 'campaign', kwargs: options)
  endif
endforeach

# The sanitizers report a null dereference themselves.
foreach level : get_option('b_sanitize') == 'none' ? ['0', '2'] : []
  test('null_trap_O' + level, executable('null_trap_O' + level, '../runtime/crash/null_trap_test.cpp', test_messages,
    dependencies: [test_kit_dep, doctest_dep, actor_code_dep], override_options: 'optimization=' + level), suite: 'unit')
endforeach

foreach level : ['0', '2']
  test('invalidation_O' + level, executable('invalidation_O' + level, '../test_kit/invalidation_test.cpp', test_messages,
    dependencies: [test_kit_dep, doctest_dep, actor_code_dep], override_options: 'optimization=' + level), suite: 'unit',
    timeout: 600)
endforeach

subdir('determinism')
subdir('programs')
subdir('simulator')
subdir('simulation')
if not get_option('unit_only')
  test('layers', python, args: [pytest, files('layers_test.py')], suite: 'source')
  test('docs', python, args: [pytest, files('docs_test.py')], suite: 'source')
  test('toolchain', python, args: [pytest, files('toolchain_test.py')], suite: 'source')
  test('build_progress', python, args: [pytest, files('build_progress_test.py')], suite: 'source')
  test('launcher', python, args: [pytest, files('launcher_test.py')], env: pytest_env, suite: 'end_to_end', timeout: 300)
  test('runner', python, args: [pytest, files('runner_test.py')], suite: 'end_to_end', timeout: 300)
  test('stages', python, args: [pytest, files('stages_test.py')], suite: 'end_to_end', timeout: 300)
  test('compile_errors', python, args: [pytest, files('compile_errors_test.py')], env: pytest_env, depends: test_messages,
    suite: 'end_to_end_rest', timeout: 300, priority: 10)
  test('compiler_options', find_program('compiler_options_test.sh'), args: compiler_command, suite: 'source')
  subdir('campaigns')
  subdir('divergence')
  subdir('explore')
  subdir('end_to_end')
  subdir('faults')
  subdir('golden')
  subdir('kubernetes')
  subdir('one_file')
  if not sanitized
    subdir('torture')
  endif
  subdir('vm')
endif
