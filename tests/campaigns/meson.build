# SPDX-License-Identifier: Apache-2.0
# Faults on real clusters. ./dev torture runs the long campaigns.
faulty_kv = executable('faulty_kv', 'soak/faulty_kv.cpp', poison_messages, include_directories: '../programs/poison',
  dependencies: [kv_dep, tools_dep, actor_pch_dep], build_by_default: false)

test('linearizable', python, args: [pytest, files('linearizable_test.py')], env: pytest_env, suite: 'end_to_end', timeout: 900)
test('bench_cluster', python, args: [pytest, files('bench_cluster_test.py')], env: pytest_env, depends: bank, suite: 'campaign',
  timeout: 900)
# One round for each of seven faults; ./dev torture runs all faults. The long election timeout tolerates a loaded machine.
faults = {'bank': 'kill,stop,partition,two,inbound,outbound,isolate', 'kv': 'kill,stop,partition,two,full,corrupt,replace'}
foreach example, program : {'bank': [bank, bank_client], 'kv': [kv]}
  test('cluster_rounds_' + example, python, suite: 'campaign', timeout: 300, priority: 20, depends: [lockstep, program],
    args: [files('cluster_rounds.py'), '--build', meson.project_build_root(), '--example', example, '--rounds', '7',
           '--seed', '6444', '--faults', faults[example], '--election-ms', '500'])
endforeach
