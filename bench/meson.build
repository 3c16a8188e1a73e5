# SPDX-License-Identifier: Apache-2.0
# The curve fitting is tested even when the benchmarks are not built.
test('bench', executable('bench_test', 'support/usl_test.cpp', 'support/usl.cpp',
  dependencies: [base_dep, doctest_dep]))

subdir('instructions')

if get_option('bench')
  # Disable unity builds, so that the compiler cannot inline measured code into the loop that measures it.
  no_unity = {'override_options': 'unity=off'}
  bench_lib = static_library('lockstep_bench', 'support/cpu.cpp', 'support/hiccup.cpp', 'support/options.cpp',
    'support/plot.cpp', 'support/regime.cpp', 'support/report.cpp', 'support/results.cpp', 'support/rounds.cpp',
    'support/table.cpp', 'support/tsc.cpp', 'support/usl.cpp',
    dependencies: [base_dep, cli11_dep], kwargs: no_unity)
  bench_dep = declare_dependency(link_with: bench_lib, dependencies: [base_dep, pch_dep])

  subdir('load')

  subdir('actors')
  subdir('arena')
  subdir('cluster')
  subdir('io_profiles')
  subdir('journal_modes')
  subdir('recovery')
  subdir('replay')
  subdir('ring')
  subdir('snapshot')
  subdir('upgrade')
endif
