# SPDX-License-Identifier: Apache-2.0
bank_client_deps = [bank_dep, clients_dep, actors_dep, fmt_dep, dependency('threads'), pch_dep]
exactly_once_client = executable('exactly_once_client', 'exactly_once_client.cpp', dependencies: bank_client_deps)
failover_probe = executable('failover_probe', 'failover_probe.cpp', dependencies: bank_client_deps)
history_client = executable('history_client', 'history_client.cpp', dependencies: bank_client_deps)
sample_journal = executable('sample_journal', 'sample_journal.cpp', dependencies: [bank_dep, replay_dep, pch_dep])
scenario_client = executable('scenario_client', 'scenario_client.cpp', dependencies: bank_client_deps)
