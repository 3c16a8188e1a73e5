# SPDX-License-Identifier: Apache-2.0
consensus_sources = files(
  'descriptor_log.cpp',
  'engine.cpp',
  'entry.cpp',
  'early_election.cpp',
  'raft_adapter.cpp',
  'raft_core.cpp',
  'raft_library.cpp',
  'raft_receiver.cpp',
)
consensus_deps = [base_dep, raft_dep]
# The engine parses no input, and makes many short calls for each batch. So only its functions with a character array
# have a stack canary. The precompiled header requires the usual option.
consensus_lib = static_library('lockstep_consensus', consensus_sources, dependencies: consensus_deps,
  cpp_args: ['-fstack-protector', '-fno-plt'])
consensus_dep = declare_dependency(link_with: consensus_lib, dependencies: consensus_deps)

consensus_tests = files(
  'early_election_test.cpp',
  'mutants_test.cpp',
  'raft_engine_test.cpp',
  'raft_rules_test.cpp',
  'simulation_test.cpp',
)
fakes += files(
  'testing/engine_mutants.cpp',
  'testing/simulated_cluster.cpp',
  'testing/simulated_disk.cpp',
  'testing/simulated_node.cpp',
  'testing/simulated_world.cpp',
)
