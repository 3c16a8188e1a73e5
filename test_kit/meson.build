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

# replay/, backup/, history/ and this folder are four units. With fewer, a compiler would need over 2 GiB of memory. Each further
# unit would compile the same templates again.
replay_deps = [cluster_dep, protocols_dep, json_dep, openssl_dep, sqlite_dep, zstd_dep]
replay_options = {'dependencies': [replay_deps, cold_pch_dep], 'override_options': cold_code}
replay_checks_lib = static_library('lockstep_replay_checks', replay_checks_sources, kwargs: replay_options)
replay_debugger_lib = static_library('lockstep_replay_debugger', replay_debugger_sources, kwargs: replay_options)
history_lib = static_library('lockstep_history', history_sources, kwargs: replay_options)
replay_lib = static_library('lockstep_replay', replay_core_sources, backup_sources, test_kit_sources, kwargs: replay_options,
  objects: [replay_checks_lib.extract_all_objects(recursive: false), replay_debugger_lib.extract_all_objects(recursive: false),
    history_lib.extract_all_objects(recursive: false)])
replay_dep = declare_dependency(link_with: replay_lib, dependencies: replay_deps)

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
