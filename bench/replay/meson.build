# SPDX-License-Identifier: Apache-2.0
executable('replay_rates', 'replay_rates.cpp',
  'ledger_data.cpp',
  dependencies: [bank_dep, bench_dep, tools_dep], kwargs: no_unity)
