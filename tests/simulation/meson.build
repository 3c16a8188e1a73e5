# SPDX-License-Identifier: Apache-2.0
# Whole nodes on one thread, over a simulated disk, network and clock.
test('simulation', executable('simulation_test', 'kv_simulation_test.cpp',
  'register_history_test.cpp', 'session_simulation_test.cpp', dependencies: [kv_dep, bank_dep, tools_dep, fakes_dep, doctest_dep, pch_dep]), timeout: 400)
if get_option('cluster')
  # Calls that tests come between; each goes to a function of the same name with __wrap_ before it (product_seams.cpp).
  product_seams_lib = static_library('lockstep_product_seams', 'product_seams.cpp', dependencies: [tools_dep, pch_dep])
  product_seams_dep = declare_dependency(link_with: product_seams_lib, dependencies: fakes_dep, link_args: [
    '-Wl,--wrap=_ZN8lockstep9consensus16make_raft_engineERKNS0_11RaftOptionsE',
    '-Wl,--wrap=_ZN8lockstep7cluster15read_stored_logERNS_4DiskERKNSt7__cxx1112basic_stringIcSt11char_traitsIcESaIcEEERKNS_9HardStateEPKNS_14SnapshotReaderE',
    '-Wl,--wrap=_ZN8lockstep7cluster19CheckpointAgreement4noteEmRKNS_10CheckpointE',
    '-Wl,--wrap=_ZN8lockstep7cluster9ReadIndex4workElRKNS_9consensus6StatusERKSt6vectorINS2_6MemberESaIS7_EEmRKSt8functionIFvmRKNS0_8TermBodyEEE',
    '-Wl,--wrap=_ZN8lockstep12SessionTable5admitEmmjl',
    '-Wl,--wrap=_ZN8lockstep14position_afterERKNS_11BatchHeaderE',
    '-Wl,--wrap=_ZN8lockstep9Sequencer9rewind_toERKNS_15JournalPositionE',
  ])
  cluster_simulation_test = executable('cluster_simulation_test', 'cluster_simulation_test.cpp', 'membership_simulation_test.cpp',
    dependencies: [bank_dep, product_seams_dep, tools_dep, fakes_dep, doctest_dep, pch_dep])
  # A sanitizer makes a seed fifty times as long.
  test('cluster-simulation', cluster_simulation_test, timeout: 400,
    env: get_option('b_sanitize') == 'none' ? [] : ['LOCKSTEP_SEEDS=5'])
  if get_option('b_sanitize') == 'none'
    # Three hundred courses of events beside the first twenty; ./dev torture has thousands.
    foreach first_seed : ['1001', '2001']
      test('cluster-seeds-' + first_seed, cluster_simulation_test, args: '-tc=random faults*', timeout: 400,
        env: ['LOCKSTEP_FIRST_SEED=' + first_seed, 'LOCKSTEP_SEEDS=150'])
    endforeach
  endif
  test('cluster-snapshots', executable('cluster_snapshots_test', 'cluster_snapshots_test.cpp', dependencies: [bank_dep, product_seams_dep, tools_dep, fakes_dep, doctest_dep, pch_dep]), timeout: 400)
  test('cluster-repair', executable('cluster_repair_test', 'cluster_repair_test.cpp', dependencies: [bank_dep, product_seams_dep, tools_dep, fakes_dep, doctest_dep, pch_dep]), timeout: 400)
  test('fenced-members', executable('fenced_members_test', 'fenced_members_test.cpp', dependencies: [bank_dep, product_seams_dep, tools_dep, fakes_dep, doctest_dep, pch_dep]), timeout: 400)
  if get_option('b_sanitize') == 'none'  # what it finds is no matter of memory, and it may trip over itself
    test('cluster-mutants', executable('cluster_mutants_test', 'cluster_mutants_test.cpp', dependencies: [bank_dep, product_seams_dep, tools_dep, fakes_dep, doctest_dep, pch_dep]),
      timeout: 600)
  endif
endif
