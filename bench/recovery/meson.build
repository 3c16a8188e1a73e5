# SPDX-License-Identifier: Apache-2.0
executable('bench_recovery', 'bench_recovery.cpp', 'ledger_data.cpp', dependencies: [bank_dep, bench_dep, tools_dep],
  kwargs: no_unity)
