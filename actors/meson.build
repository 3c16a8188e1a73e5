# SPDX-License-Identifier: Apache-2.0
actors_sources = files(
  'lockstep/application.cpp',
  'lockstep/context.cpp',
  'lockstep/detail/arena.cpp',
  'lockstep/detail/calls.cpp',
  'lockstep/detail/canonical_schema.cpp',
  'lockstep/detail/conversion_plan.cpp',
  'lockstep/detail/elements.cpp',
  'lockstep/detail/enumerators.cpp',
  'lockstep/detail/event_log.cpp',
  'lockstep/detail/flat_writer.cpp',
  'lockstep/detail/hash_buckets.cpp',
  'lockstep/detail/log_sink.cpp',
  'lockstep/detail/message_copier.cpp',
  'lockstep/detail/message_types.cpp',
  'lockstep/detail/overflow.cpp',
  'lockstep/detail/state_converter.cpp',
  'lockstep/detail/state_reader.cpp',
  'lockstep/detail/state_text.cpp',
  'lockstep/detail/timers.cpp',
  'lockstep/detail/undo_log.cpp',
  'lockstep/manifest.cpp',
  'lockstep/state_descriptor.cpp',
  'lockstep/state_view.cpp',
  'lockstep/upgrade_plan.cpp',
)
actors_deps = [base_dep, flatbuffers_dep, declare_dependency(include_directories: '.')]
actors_lib = static_library('lockstep_actors', actors_sources, dependencies: [actors_deps, pch_dep])
actors_dep = declare_dependency(link_with: actors_lib, dependencies: actors_deps)

actors_tests = files(
  'lockstep/application_test.cpp',
  'lockstep/containers_test.cpp',
  'lockstep/cursor_test.cpp',
  'lockstep/detail/arena_test.cpp',
  'lockstep/detail/encode_test.cpp',
  'lockstep/detail/event_log_test.cpp',
  'lockstep/detail/persistent_test.cpp',
  'lockstep/detail/undo_log_test.cpp',
  'lockstep/fixed_test.cpp',
  'lockstep/hash_map_test.cpp',
  'lockstep/manifest_test.cpp',
  'lockstep/map_test.cpp',
  'lockstep/migrate_test.cpp',
  'lockstep/optional_test.cpp',
  'lockstep/pool_test.cpp',
  'lockstep/ring_test.cpp',
  'lockstep/state_descriptor_test.cpp',
  'lockstep/state_view_test.cpp',
  'lockstep/string_test.cpp',
  'lockstep/vector_test.cpp',
)
test_messages = custom_target('test_messages', input: 'lockstep/testing/test_messages.fbs', kwargs: compile_schema)
