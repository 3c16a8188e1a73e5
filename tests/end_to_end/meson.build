# SPDX-License-Identifier: Apache-2.0
# Tests of whole programs over real sockets and files. Each uses its own ports and directories, so they run in parallel.
test('readme', python, args: [pytest, files('readme_test.py')], env: pytest_env, suite: 'readme', timeout: 900, priority: 10,
  depends: [bank, cards, ledgers, ledger_client, broker, regions])

# Each other NAME_test.py, with the programs that it runs.
end_to_end = {
  'actor_log': [poison],
  'admin_access': [poison],
  'authentication': [bank, kv],
  'c_client': [bank, matching_engine, sdk],
  'changed_program': [poison],
  'checked_replay': [poison],
  'client_packages': [bank, kv, matching_engine, outbox, canvas, typescript],
  'command_line': [bank, kv, lockstep],
  'debugging_guide': [bank, corpus, corpus_second, inspected, lockstep, sample_journal, cards],
  'dev': [bank, kv],
  'docs_commands': [bank, kv, lockstep, tpcc],
  'full_disk': [poison, kv, lockstep],
  'gdb': [poison, inspected],
  'go_and_java': [bank, sdk],
  'hash_secret': [kv, lockstep],
  'host': [poison],
  'hostile_clients': [kv],
  'http_clients': [bank, typescript],
  'http_gateway': [bank, canvas, ledgers[0], ledgers[1]],
  'ipc': [bank, bank_client],
  'journal_tools': [bank, lockstep],
  'kafka': [accounts],
  'kv_commands': [kv],
  'kv_crash': [kv],
  'limits': [echo],
  'lint': [inspected, bank, kv, matching_engine],
  'monitoring': [poison],
  'native_protocol': [bank],
  'outbox': [outbox],
  'output': [bank, kv, lockstep],
  'poison': [poison, lockstep],
  'matching_engine': [matching_engine, lockstep],
  'power_cut': [kv],
  'promtool': [],
  'python_client': [bank],
  'quiet_executor': [bank],
  'releases': [ledgers, lockstep],
  'redis': [kv],
  'samples': [bank, matching_engine, sdk, typescript],
  'sdk': [sdk],
  'serve_and_bench': [bank],
  'session_clients': [bank, typescript],
  'session_crash': [bank, bank_client],
  'shadow': [ledgers],
  'signed_tokens': [bank, kv, ledgers[0], ledgers[1]],
  'snapshot': [kv, lockstep],
  'state': [bank, poison, lockstep],
  'stream_worker': [],
  'typed_python': [canvas, matching_engine],
  'typescript_client': [bank, matching_engine, typescript],
}
end_to_end += {
  'addresses': [bank, lockstep],
  'backup': [bank, lockstep],
  'bisect': [cards, bank],
  'certificates': [bank, lockstep, bank_client],
  'client_commands': [bank],
  'client_limits': [bank],
  'client_scenario': [bank, bank_second, bank_client, scenario_client, typescript],
  'cluster': [bank, lockstep, bank_client],
  'deploy': [bank, lockstep],
  'durability': [kv, lockstep, poison],
  'console': [cards, bank, kv, lockstep, market, matching_engine, planted_programs, regions],
  'exchange_demo': [bank, matching_engine, typescript],
  'groups': [regions, bank, lockstep],
  'health': [poison, bank, lockstep],
  'membership': [bank, lockstep, bank_client],
  'memory': [ledgers, lockstep],
  'perimeters': [bank, lockstep, bank_client],
  'poison_cluster': [poison, lockstep],
  'procedures': [poison, lockstep],
  'restore': [bank, lockstep, poison, ledgers, ledger_client],
  'far_follower': [kv, lockstep],
  'force_reconfigure': [bank, lockstep, bank_client],
  'log_only_member': [poison, lockstep],
  'tpcc': [tpcc, lockstep],
  'transactions': [market, bank, wallets, lockstep],
  'tutorial': [sdk],
  'two_builds': [bank, lockstep, bank_client],
  'websocket': [bank, lockstep, typescript],
}
# libfaketime and the sanitizers both intercept clock_gettime.
if get_option('b_sanitize') == 'none'
  end_to_end += {'clock': [kv, lockstep], 'personal_data': [kv, lockstep]}
endif
# Starting the longest tests first shortens a parallel run.
long_tests = ['backup', 'bisect', 'client_scenario', 'console', 'far_follower', 'hostile_clients', 'kv_commands', 'procedures', 'sdk', 'tutorial']
campaigns = ['client_packages', 'go_and_java', 'hostile_clients', 'kv_commands', 'memory', 'samples']
foreach name, programs : end_to_end
  test(name, python, args: [pytest, files(name + '_test.py')], env: pytest_env, depends: programs,
    suite: name in campaigns ? 'campaign' : 'end_to_end', timeout: 900, priority: name in long_tests ? 10 : 0)
endforeach

foreach name : ['standalone_node_keeps_its_connections', 'failures_leave_the_old_release', 'kill_the_leader', 'kill_all_members',
    'hot_fix_then_upgrade']
  test('online_' + name, python, args: [pytest, files('online_upgrade_test.py'), '-k', name], env: pytest_env,
    depends: [ledgers, ledger_client], suite: 'end_to_end', timeout: 300)
endforeach
test('groups_demo', python, args: [files('../../demos/groups.py'), meson.project_build_root()], depends: regions, suite: 'campaign',
  env: {'LOCKSTEP_CLUSTER_ELECTION_MS': '1000', 'PYTHONDONTWRITEBYTECODE': '1'}, timeout: 300)
test('kafka_campaign', python, args: [pytest, files('kafka_campaign_test.py')], env: pytest_env, depends: [accounts, lockstep],
  suite: 'campaign', timeout: 900, priority: 20)
slow_history = 'postgresql or worker_killed or after_kills'
foreach name, cases : {'history': 'not (@0@)'.format(slow_history), 'history_campaign': slow_history}
  test(name, python, args: [pytest, files('history_test.py'), '-k', cases], env: pytest_env, depends: [accounts, lockstep],
    suite: name == 'history' ? 'end_to_end' : 'campaign', timeout: 900)
endforeach
