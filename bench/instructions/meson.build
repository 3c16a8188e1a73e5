# SPDX-License-Identifier: Apache-2.0
# Each application is a translation unit of its own, so that a change to one does not affect the inlining in another.
executable('fixed_journal', 'fixed_journal.cpp', 'bank_workload.cpp', 'exchange_workload.cpp', 'kv_workload.cpp',
  'hosted_workload.cpp', 'remote_call_workload.cpp', 'wallet_workloads.cpp', wallets_messages,
  custom_target('exchange_messages', input: 'exchange.fbs', kwargs: compile_schema),
  dependencies: [bank_dep, kv_dep, regions_dep, venue_dep, test_kit_dep, actor_pch_dep], override_options: 'unity=off', build_by_default: false)
executable('served_cluster', 'served_cluster.cpp', 'bank_workload.cpp', 'ledger_workload.cpp', 'payment_workload.cpp', wallets_messages,
  dependencies: [bank_dep, ledger_example_dep, clients_dep, sim_dep, actor_pch_dep],
  override_options: 'unity=off', build_by_default: false)
executable('served_tpcc', 'served_tpcc.cpp', dependencies: [tpcc_dep, clients_dep, sim_dep, actor_pch_dep],
  override_options: 'unity=off', build_by_default: false)
