# SPDX-License-Identifier: Apache-2.0
bank_client = executable('bank_client', 'bank_client.cpp',
  dependencies: [bank_dep, clients_dep, actors_dep, fmt_dep, thread_dep, pch_dep])
call_client = executable('call_client', 'call_client.cpp', dependencies: [bank_dep, clients_dep, cold_pch_dep],
  override_options: cold_code)
sample_journal = executable('sample_journal', 'sample_journal.cpp', dependencies: [bank_dep, test_kit_dep, cold_pch_dep],
  override_options: cold_code)
add_languages('c', native: false)
scenario_client = executable('scenario_client', 'scenario_client.c', dependencies: c_client_dep,
  override_options: 'c_std=c99')
bank_second = executable('bank_second', 'bank_second.cpp', dependencies: [bank_dep, tools_dep, cold_pch_dep], override_options: cold_code)
regions_second = executable('regions_second', 'regions_second.cpp', dependencies: [regions_dep, tools_dep, cold_pch_dep],
  override_options: cold_code)
