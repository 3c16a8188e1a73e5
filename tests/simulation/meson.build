# SPDX-License-Identifier: Apache-2.0
# Complete nodes on one thread, with simulated disks, networks and clocks.
sim_deps = [server_dep, fakes_dep]
sim_lib = static_library('lockstep_sim', sim_sources, dependencies: [sim_deps, pch_dep])
sim_dep = declare_dependency(link_with: sim_lib, dependencies: sim_deps)

sanitized = get_option('b_sanitize') != 'none'

# Each NAME_test.cpp is a separate Meson test, so that they run in parallel.
short_simulations = ['backup_simulation', 'blocking_simulation', 'cluster_snapshots', 'crash_simulation', 'failover_simulation',
  'fenced_members', 'forwarding_simulation', 'live_query_simulation', 'local_faults', 'member_health',
  'membership_simulation', 'redis_reads', 'session_simulation', 'stream_simulation']
long_simulations = ['cluster_repair', 'cluster_simulation', 'combined_simulation', 'kv_simulation', 'link_simulation',
  'shadow_simulation', 'upgrade_simulation']
# What a test file needs besides the simulator.
crash_campaign = files('crash_campaign.cpp')
helpers = {'crash_simulation': declare_dependency(sources: crash_campaign)}
bugs_dep = []
# An injected bug may cause memory errors, so the mutation tests do not run under sanitizers.
if not sanitized
  long_simulations += 'cluster_mutants'
  bugs_dep += declare_dependency(sources: 'node_bugs.cpp')
  # The functions that node_bugs.cpp wraps. Linking fails if a mangled name is out of date.
  foreach name, symbol : {
    'begin_serving': '_ZN8lockstep9CrashFile13begin_servingEb',
    'judge': '_ZN8lockstep5judgeERKNS_15ClusterEvidenceE',
    'open_crash_file': '_ZN8lockstep9CrashFile4openERNS_4DiskERKNSt7__cxx1112basic_stringIcSt11char_traitsIcESaIcEEERKNS0_5StartE',
    'next_step': '_ZN8lockstep7cluster6Epochs9next_stepERKNS0_5FenceENS0_6RejoinE',
    'plan_unfence': '_ZN8lockstep12plan_unfenceERKSt6vectorINS_12MemberReportESaIS1_EEmRKSt8functionIFSt8expectedIS1_NS_5ErrorEERKS1_mEE',
    'note': '_ZN8lockstep7cluster19CheckpointAgreement4noteEmRKNS_10CheckpointE',
    'position_after': '_ZN8lockstep14position_afterERKNS_11BatchHeaderE',
    'read_stored_log': '_ZN8lockstep7cluster15read_stored_logERNS_4DiskERKNSt7__cxx1112basic_stringIcSt11char_traitsIcESaIcEEERKNS_9HardStateERKSt8optionalINS0_16SnapshotManifestEEmSt6vectorINS_9consensus5EntryESaISL_EE',
    'rewind_to': '_ZN8lockstep9Sequencer9rewind_toERKNS_15JournalPositionE',
    'step': '_ZN8lockstep8Executor4stepERKNS_9BatchViewEb',
    'work': '_ZN8lockstep7cluster9ReadIndex4workElRKNS_9consensus6StatusERKSt6vectorINS2_6MemberESaIS7_EEmRKSt8functionIFvmRKNS0_8TermBodyEEE',
  }
    bugs_dep += declare_dependency(compile_args: '-DSYMBOL_@0@="@1@"'.format(name, symbol),
      link_args: '-Wl,--wrap=' + symbol)
  endforeach
  helpers += {'cluster_mutants': [bugs_dep, helpers['crash_simulation']], 'combined_simulation': bugs_dep}
endif
short_sources = sim_tests + crash_campaign
long_sources = []
foreach name : short_simulations
  short_sources += files(name + '_test.cpp')
endforeach
foreach name : long_simulations
  long_sources += files(name + '_test.cpp')
endforeach

# simulation_test has every case. The short ones are also a program of their own, so that ./dev test does not compile the rest.
simulation_deps = [sim_dep, clients_dep, bank_dep, kv_dep, regions_dep, doctest_dep, lazy_fill_dep, tool_pch_dep]
short_simulation_test = executable('short_simulation_test', short_sources, dependencies: simulation_deps,
  override_options: tool_code)
simulation_test = executable('simulation_test', long_sources, dependencies: [simulation_deps, bugs_dep],
  objects: short_simulation_test.extract_all_objects(recursive: false), override_options: tool_code)

test('sim', short_simulation_test, args: '-sf=*tests/simulator/*', suite: 'simulation')
test_files += {'test': 'sim', 'files': sim_tests, 'arguments': {'dependencies': simulation_deps, 'override_options': tool_code}}
foreach name : short_simulations + long_simulations
  env = name in ['cluster_mutants', 'crash_simulation'] ? [] : fill_heap
  # Run fewer seeds under sanitizers, which make the simulation about fifty times slower.
  if sanitized and name in ['cluster_simulation', 'combined_simulation', 'link_simulation',
      'shadow_simulation', 'upgrade_simulation']
    env += 'LOCKSTEP_SEEDS=5'
  endif
  if sanitized and name == 'combined_simulation'
    env += 'LOCKSTEP_SECONDS=300'
  endif
  is_long = name in long_simulations
  test(name, is_long ? simulation_test : short_simulation_test, args: '-sf=*/@0@_test.cpp'.format(name), timeout: 600,
    env: env, suite: is_long ? 'campaign' : 'simulation')
  test_files += {'test': name, 'files': files(name + '_test.cpp'),
    'arguments': {'dependencies': [simulation_deps, helpers.get(name, [])], 'override_options': tool_code}}
endforeach
# .ci/run runs the first seeds of these randomized cases.
foreach name, cases : sanitized ? {} : {
  'cluster': 'random faults lose*,durability write loses*,after a power cut of a majority*',
  'combined': 'the guarantees hold when features meet',
  'upgrade': 'an upgrade survives the crash*',
}
  test(name + '_seeds', simulation_test, args: ['-sf=*/@0@_simulation_test.cpp'.format(name), '-tc=' + cases], timeout: 600,
    env: fill_heap + ['LOCKSTEP_SEEDS=6'], suite: 'end_to_end', priority: 10)
endforeach
# The suite `simulation` runs only the first seeds of these.
foreach name, seeds : sanitized ? {} : {'backup': 20, 'crash': 44, 'failover': 24}
  test(name + '_campaign', simulation_test, args: '-sf=*/@0@_simulation_test.cpp'.format(name), timeout: 600, suite: 'campaign',
    env: (name == 'crash' ? [] : fill_heap) + ['LOCKSTEP_SEEDS=@0@'.format(seeds)])
endforeach

# The fault simulation starts too many nodes for a sanitizer.
if not sanitized
  fault_sources = files('fault_simulation_test.cpp')
  arguments = {'dependencies': [simulation_deps, fault_matrix_dep], 'override_options': tool_code}
  fault_simulation_test = executable('fault_simulation_test', fault_sources, kwargs: arguments)
  test('fault_simulation', fault_simulation_test, timeout: 600, suite: 'end_to_end', priority: 10)
  test('fault_campaign', fault_simulation_test, env: 'LOCKSTEP_SEEDS=8', timeout: 900, suite: 'campaign')
  test_files += {'test': 'fault_simulation', 'files': fault_sources, 'arguments': arguments}
endif
