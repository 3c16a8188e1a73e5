# SPDX-License-Identifier: Apache-2.0
replay_sources = files(
  'flatbuffers_json.cpp',
  'hash_compare.cpp',
  'hash_response.cpp',
  'replay.cpp',
  'replay_start.cpp',
  'journal_range.cpp',
  'memory_journal.cpp',
  'message_decoder.cpp',
  'record_printer.cpp',
  'recorded_roots.cpp',
  'inline_replayer.cpp',
  'stored_manifest.cpp',
  'test_kit.cpp',
)
replay_deps = [runtime_dep, json_dep]
replay_lib = static_library('lockstep_replay', replay_sources, dependencies: [replay_deps, pch_dep])
replay_dep = declare_dependency(link_with: replay_lib, dependencies: replay_deps)

replay_tests = files(
  'actor_lifecycle_test.cpp',
  'hash_compare_test.cpp',
  'hash_response_test.cpp',
  'journal_range_test.cpp',
  'message_decoder_test.cpp',
  'periodic_timer_test.cpp',
  'recorded_roots_test.cpp',
  'stored_manifest_test.cpp',
  'test_kit_test.cpp',
)
allocation_tests += files('replay_memory_test.cpp')
