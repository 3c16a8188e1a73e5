# SPDX-License-Identifier: Apache-2.0
# Sources of the deterministic simulator. They are compiled in tests/simulation, because they depend on test fakes.
sim_sources = files(
  'cluster_oracle.cpp',
  'fault_injector.cpp',
  'register_history.cpp',
  'simulated_backup.cpp',
  'simulated_members.cpp',
  'simulated_node.cpp',
  'simulated_operator.cpp',
)
sim_tests = files('register_history_test.cpp')
