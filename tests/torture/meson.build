# SPDX-License-Identifier: Apache-2.0
# The campaigns of ./dev torture. Each is divided into parts of a few minutes, which are separate tests. The parts run on
# all cores, and a later run repeats none that has passed for the same sources (../passes.py).
simulation_files = '-sf=*/@0@_simulation_test.cpp'

# Each row has the program, its filter, the number of seeds, and the number in each part.
seeded_campaigns = {
  'raft': [consensus_test, '-sf=*/consensus/simulation_test.cpp', 2000, 500],
  'kv': [simulation_test, simulation_files.format('kv'), 2000, 250],
  'sessions': [simulation_test, simulation_files.format('session'), 2000, 250],
  'cluster_fsync': [simulation_test, '-tc=random faults*', 2500, 250],
  'cluster_write': [simulation_test, '-tc=durability write loses*', 2500, 250],
  'power_cuts': [simulation_test, '-tc=after a power cut of a majority*', 2000, 250],
  'upgrades': [simulation_test, '-tc=an upgrade survives*', 2000, 100],
  'backups': [simulation_test, '-tc=a backup survives*', 2000, 200],
  'crashes': [simulation_test, '-tc=no result that a client saw*', 2000, 100],
  'combined': [simulation_test, '-tc=the guarantees hold*', 2000, 50],
  'confirmed_skips': [simulation_test, '-tc=after a confirmed skip*,the hashes from before a confirmed skip*', 100, 50],
  'offline_skips': [simulation_test, '-tc=a confirmation on a stopped member*,a member that was down before a crash*', 100, 100],
  'failovers': [simulation_test, simulation_files.format('failover'), 200, 100],
  'forwarding': [simulation_test, simulation_files.format('forwarding'), 200, 100],
  'blocking': [simulation_test, simulation_files.format('blocking'), 100, 100],
  'links': [simulation_test, simulation_files.format('link'), 100, 50],
  'shadows': [simulation_test, simulation_files.format('shadow'), 200, 100],
  'handler_faults': [fault_simulation_test, '-tc=*', 20, 10],
}
foreach name, row : seeded_campaigns
  foreach first : range(1, row[2], row[3])
    test('torture_@0@_@1@'.format(name, first), row[0], args: row[1], suite: 'torture', timeout: 1800,
      env: ['LOCKSTEP_FIRST_SEED=@0@'.format(first), 'LOCKSTEP_SEEDS=@0@'.format(row[3])])
  endforeach
  short_seeds = {'handler_faults': 1, 'cluster_fsync': 25, 'cluster_write': 25}.get(name, 16)
  test('torture_' + name, row[0], args: row[1], suite: 'torture_short', timeout: 1800,
    env: 'LOCKSTEP_SEEDS=@0@'.format(short_seeds))
endforeach

# These parts run for a fixed time from a random seed, so that each run tries new ones. A failure prints its seed.
from_random_seed = 'LOCKSTEP_FIRST_SEED=$(od -An -N4 -tu4 /dev/urandom) LOCKSTEP_SEEDS=1000000000 exec "$0" "$1"'
foreach name : ['cluster_fsync', 'cluster_write']
  foreach part : range(1, 25)
    test('torture_@0@_random_@1@'.format(name, part), find_program('sh'), suite: 'torture', timeout: 1800,
      args: ['-c', from_random_seed, simulation_test, seeded_campaigns[name][1], part.to_string()], env: 'LOCKSTEP_SECONDS=300')
  endforeach
  test('torture_@0@_random'.format(name), find_program('sh'), suite: 'torture_short', timeout: 1800,
    args: ['-c', from_random_seed, simulation_test, seeded_campaigns[name][1]], env: 'LOCKSTEP_SECONDS=30')
endforeach

foreach name, program : disk_campaigns
  foreach part : range(1, 9)
    test('torture_@0@_@1@'.format(name, part), program, args: ['--long', '--part', '@0@/8'.format(part)], suite: 'torture',
      timeout: 3600)
  endforeach
  test('torture_' + name, program, args: '--short', suite: 'torture_short', timeout: 600)
endforeach

test('torture_explore', python, args: [pytest, files('../explore/explore_test.py'), '-k', 'planted', '--rounds=50'],
  env: pytest_env, depends: planted_programs, suite: 'torture', timeout: 3600)
test('torture_aarch64', find_program('../determinism/aarch64.sh'), args: meson.project_build_root(),
  depends: [bank, particles, replay_probe, sdk], suite: ['torture', 'torture_short'], timeout: 1800, priority: 10)

# Real processes use all cores themselves, and a busy host would depose their leaders. So each of these runs alone.
foreach suite, size : {
  'torture': {'kills': 200, 'cuts': 60, 'rounds': 50},
  'torture_short': {'kills': 4, 'cuts': 6, 'rounds': 5},
}
  alone = {'suite': suite, 'is_parallel': false, 'priority': -10, 'timeout': 3600, 'env': pytest_env}
  foreach durability : ['fsync', 'write']
    foreach example, programs : {'bank': [bank, bank_client], 'kv': [kv]}
      test('_'.join(suite, 'rounds', example, durability), python, depends: [lockstep, programs], kwargs: alone,
        args: [files('../campaigns/cluster_rounds.py'), '--build', meson.project_build_root(), '--example', example,
          '--rounds', size['rounds'].to_string(), '--durability', durability])
    endforeach
  endforeach

  foreach path, rounds : {
    'storage/kv_crash': size['kills'],
    'storage/power_cut': size['cuts'],
    'clients/client_scenario': size['rounds'],
    'storage/full_disk': 3,
  }
    test('_'.join(suite, path.split('/')[1]), python, depends: end_to_end[path], kwargs: alone,
      args: [pytest, files('../end_to_end' / path + '_test.py'), '--rounds', rounds.to_string()])
  endforeach
endforeach

# /tmp may be in memory.
on_disk = 'TMPDIR=${TMPDIR:-/var/tmp} exec python3 "$@"'
foreach durability : ['fsync', 'write']
  test('torture_soak_' + durability, find_program('sh'), depends: [faulty_kv, lockstep], suite: 'torture', is_parallel: false,
    args: ['-c', on_disk, 'sh', files('../campaigns/cluster_soak.py'), '--build', meson.project_build_root(),
      '--durability', durability], priority: -20, timeout: 3600)
endforeach
