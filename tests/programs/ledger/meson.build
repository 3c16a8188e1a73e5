# SPDX-License-Identifier: Apache-2.0
ledger_messages = custom_target('ledger_messages', input: 'ledger.fbs', kwargs: compile_schema)
ledger_dep = declare_dependency(sources: ledger_messages, include_directories: '.')
ledgers = []
foreach release : ['1', '2', '3']
  ledgers += executable('ledger-' + release, 'ledger.cpp', cpp_args: '-DLEDGER_RELEASE=' + release,
    dependencies: [ledger_dep, redis_dep, tools_dep, cold_pch_dep], override_options: cold_code)
endforeach
ledger_client = executable('ledger_client', 'ledger_client.cpp', dependencies: [ledger_dep, clients_dep, actors_dep, cold_pch_dep],
  override_options: cold_code)
profiler = shared_module('profiler', 'profiler.cpp', override_options: ['b_sanitize=none', 'b_coverage=false'])
ledger_variant = executable('ledger_variant', 'ledger_variant.cpp', dependencies: [ledger_dep, tools_dep, cold_pch_dep],
  override_options: cold_code)
