# SPDX-License-Identifier: Apache-2.0
executable('bench_recovery', 'bench_recovery.cpp', 'history.cpp', dependencies: [bank_dep, bench_dep, tools_dep, actors_dep],
  kwargs: no_unity)
