# SPDX-License-Identifier: Apache-2.0
test_kit_sources = files(
  'explore/explorer.cpp',
  'explore/probes.cpp',
  'explore/request_builder.cpp',
  'explore/runs.cpp',
  'explore/scenario.cpp',
  'explore/state_rows.cpp',
  'explore/step_generator.cpp',
  'inline_replayer.cpp',
  'journal_recorder.cpp',
  'memory_journal.cpp',
  'simulation.cpp',
  'test_kit.cpp',
)
test_kit_lib = static_library('lockstep_test_kit', test_kit_sources, dependencies: [history_dep, cold_pch_dep],
  override_options: cold_code)
test_kit_dep = declare_dependency(link_with: test_kit_lib, dependencies: history_dep)

test_kit_tests = files(
  'access_test.cpp',
  'actor_index_test.cpp',
  'actor_lifecycle_test.cpp',
  'backpressure_test.cpp',
  'compaction_test.cpp',
  'group_link_test.cpp',
  'handler_environment_test.cpp',
  'invariants_test.cpp',
  'lazy_field_test.cpp',
  'metrics_test.cpp',
  'migration_test.cpp',
  'migration_of_objects_test.cpp',
  'periodic_timer_test.cpp',
  'release_test.cpp',
  'stream_test.cpp',
  'stuck_timer_test.cpp',
  'test_input_test.cpp',
  'test_kit_test.cpp',
  'transaction_test.cpp',
)
