# SPDX-License-Identifier: Apache-2.0
# CAF 0.17 causes warnings in C++23, so it is compiled separately without -Werror.
caf_runtime = static_library('caf_runtime', 'caf_runtime.cpp', include_directories: ['../..', '../../base/include'],
  dependencies: cpp.find_library('caf_core'), override_options: 'werror=false')
executable('bench_actors', 'bench_actors.cpp', 'load.cpp', 'lockstep_runtime.cpp',
  'mutex_pool.cpp', 'tbb_pool.cpp', link_with: caf_runtime,
  dependencies: [bank_dep, bench_dep, tools_dep, dependency('tbb', include_type: 'system')], kwargs: no_unity)
