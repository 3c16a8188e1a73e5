# SPDX-License-Identifier: Apache-2.0
if not get_option('unit_only')
  test('bench', python, args: [pytest, '-p', 'no:cacheprovider', files('cluster/checks_test.py', 'support/report_test.py')],
    suite: 'source')
  subdir('hosted')
  subdir('large')
  subdir('ledger')
endif

subdir('instructions')

if get_option('bench')
  # Disable unity builds, so that the compiler cannot inline measured code into the loop that measures it.
  no_unity = {'override_options': 'unity=off'}
  bench_lib = static_library('lockstep_bench', 'support/cpu.cpp', 'support/machine.cpp',
    'support/results.cpp', 'support/rounds.cpp',
    dependencies: [base_dep, cli11_dep], kwargs: no_unity)
  bench_dep = declare_dependency(link_with: bench_lib, dependencies: [base_dep, pch_dep])

  subdir('actors')
  subdir('arena')
  subdir('backup')
  subdir('io_profiles')
  subdir('journal_modes')
  subdir('replay')
  subdir('ring')
  subdir('tpcc')
  subdir('workloads')
endif
