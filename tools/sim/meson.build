# SPDX-License-Identifier: Apache-2.0
# The deterministic simulator, for any application. It needs the fakes, so tests/simulation builds the library.
sim_sources = files(
  'cluster_oracle.cpp',
  'disk_corruption.cpp',
  'fault_injector.cpp',
  'register_history.cpp',
  'simulated_members.cpp',
  'simulated_node.cpp',
)
sim_tests = files('register_history_test.cpp')
