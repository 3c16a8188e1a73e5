# SPDX-License-Identifier: Apache-2.0
replay_sources = files(
  'hash_compare.cpp',
  'hash_response.cpp',
  'history/actor_path.cpp',
  'history/causal_links.cpp',
  'history/change_tracker.cpp',
  'history/data_directory.cpp',
  'history/delivery_record.cpp',
  'history/full_replay.cpp',
  'history/invocation_record.cpp',
  'history/invocation_recorder.cpp',
  'history/position.cpp',
  'history/replayer.cpp',
  'history/touched_diff.cpp',
  'history/verification.cpp',
  'trace/blame.cpp',
  'trace/causal_tree.cpp',
  'trace/perfetto_events.cpp',
  'trace/record_finder.cpp',
  'trace/trace.cpp',
  'trace/value_locator.cpp',
  'replay.cpp',
  'replay_start.cpp',
  'journal_range.cpp',
  'memory_journal.cpp',
  'message_decoder.cpp',
  'message_from_json.cpp',
  'message_to_json.cpp',
  'record_printer.cpp',
  'recorded_roots.cpp',
  'inline_replayer.cpp',
  'stored_manifest.cpp',
  'shadow_image.cpp',
  'test_kit.cpp',
  'write_checker.cpp',
)
replay_deps = [runtime_dep, json_dep, openssl_dep]
replay_lib = static_library('lockstep_replay', replay_sources, dependencies: [replay_deps, pch_dep])
replay_dep = declare_dependency(link_with: replay_lib, dependencies: replay_deps)

replay_tests = files(
  'actor_lifecycle_test.cpp',
  'backpressure_test.cpp',
  'hash_compare_test.cpp',
  'hash_response_test.cpp',
  'history/change_tracker_test.cpp',
  'history/replayer_test.cpp',
  'trace/blame_test.cpp',
  'trace/trace_test.cpp',
  'journal_range_test.cpp',
  'message_decoder_test.cpp',
  'message_json_test.cpp',
  'periodic_timer_test.cpp',
  'recorded_roots_test.cpp',
  'stored_manifest_test.cpp',
  'test_kit_test.cpp',
  'write_checker_test.cpp',
)
allocation_tests += files('replay_memory_test.cpp')

# The code generated for a key calls std::stable_sort, for which clang 19 warns inside libstdc++ 12.
drawing_dep = declare_dependency(compile_args: '-Wno-deprecated-declarations', sources: [
  custom_target(input: 'testing/shapes.fbs', kwargs: compile_schema),
  custom_target(input: 'testing/drawing.fbs', depend_files: 'testing/shapes.fbs', kwargs: compile_schema),
])
