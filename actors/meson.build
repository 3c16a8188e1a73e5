# SPDX-License-Identifier: Apache-2.0
subdir('lockstep/detail')
actors_sources = files(
  'src/address.cpp',
  'src/arena.cpp',
  'src/calls.cpp',
  'src/context.cpp',
  'src/elements.cpp',
  'src/event_log.cpp',
  'src/flat_writer.cpp',
  'src/group_link.cpp',
  'src/hash_buckets.cpp',
  'src/log_sink.cpp',
  'src/message_copier.cpp',
  'src/message_types.cpp',
  'src/overflow.cpp',
  'src/state_converter.cpp',
  'src/state_copier.cpp',
  'src/arena_check.cpp',
  'src/state_reader.cpp',
  'src/state_view.cpp',
  'src/timers.cpp',
  'src/undo_log.cpp',
)
actors_cold_sources = files(
  'src/application.cpp',
  'src/canonical_schema.cpp',
  'src/conversion_plan.cpp',
  'src/enumerators.cpp',
  'src/manifest.cpp',
  'src/state_descriptor.cpp',
  'src/state_text.cpp',
  'src/upgrade_plan.cpp',
)
actors_deps = [base_dep, flatbuffers_dep, declare_dependency(include_directories: '.', sources: link_messages)]
actors_cold_lib = static_library('lockstep_actors_cold', actors_cold_sources, dependencies: [actors_deps, cold_pch_dep],
  override_options: cold_code, build_by_default: false)
actors_lib = static_library('lockstep_actors', actors_sources, dependencies: [actors_deps, pch_dep],
  objects: actors_cold_lib.extract_all_objects(recursive: false))
actors_dep = declare_dependency(link_with: actors_lib, dependencies: actors_deps)

actors_tests = files(
  'src/address_test.cpp',
  'src/application_test.cpp',
  'src/arena_check_test.cpp',
  'src/arena_test.cpp',
  'src/containers_test.cpp',
  'src/cursor_test.cpp',
  'src/encode_test.cpp',
  'src/event_log_test.cpp',
  'src/fixed_string_test.cpp',
  'src/fixed_test.cpp',
  'src/hash_map_test.cpp',
  'src/manifest_test.cpp',
  'src/map_test.cpp',
  'src/migrate_test.cpp',
  'src/optional_test.cpp',
  'src/persistent_test.cpp',
  'src/pool_test.cpp',
  'src/ring_test.cpp',
  'src/state_descriptor_test.cpp',
  'src/state_view_test.cpp',
  'src/string_test.cpp',
  'src/table_test.cpp',
  'src/undo_log_test.cpp',
  'src/vector_test.cpp',
)
test_messages = custom_target('test_messages', input: 'testing/test_messages.fbs', kwargs: compile_schema)
