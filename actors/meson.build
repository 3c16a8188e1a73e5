# SPDX-License-Identifier: Apache-2.0
subdir('lockstep/detail')
actors_sources = files(
  'src/context.cpp',
  'src/hosted.cpp',
  'src/log_sink.cpp',
  'src/min_max.cpp',
  'src/sort_key.cpp',
  'src/time_text.cpp',
  'src/trap_stack.cpp',
  'src/containers/elements.cpp',
  'src/containers/event_log.cpp',
  'src/containers/fixed.cpp',
  'src/containers/hash_buckets.cpp',
  'src/links/group_link.cpp',
  'src/memory/arena.cpp',
  'src/memory/arena_allocator.cpp',
  'src/memory/arena_hash.cpp',
  'src/memory/arena_view.cpp',
  'src/memory/overflow.cpp',
  'src/memory/padding_notes.cpp',
  'src/memory/undo_log.cpp',
  'src/memory/write_barrier.cpp',
  'src/messages/address.cpp',
  'src/messages/calls.cpp',
  'src/messages/flat_writer.cpp',
  'src/messages/message_copier.cpp',
  'src/messages/message_nans.cpp',
  'src/messages/message_types.cpp',
  'src/messages/timers.cpp',
  'src/state/arena_check.cpp',
  'src/state/hosted_saver.cpp',
  'src/state/state_converter.cpp',
  'src/state/state_copier.cpp',
  'src/state/state_reader.cpp',
  'src/state/state_view.cpp',
)
actors_cold_sources = files(
  'src/application.cpp',
  'src/manifest.cpp',
  'src/memory/quarantine.cpp',
  'src/messages/canonical_schema.cpp',
  'src/state/conversion_plan.cpp',
  'src/state/enumerators.cpp',
  'src/state/state_descriptor.cpp',
  'src/state/state_text.cpp',
  'src/state/upgrade_plan.cpp',
)
actors_deps = [base_dep, flatbuffers_dep, declare_dependency(include_directories: '.', sources: link_messages)]
actors_cold_lib = static_library('lockstep_actors_cold', actors_cold_sources, dependencies: [actors_deps, cold_pch_dep],
  override_options: cold_code, build_by_default: false)
actors_lib = static_library('lockstep_actors', actors_sources, dependencies: [actors_deps, pch_dep],
  objects: actors_cold_lib.extract_all_objects(recursive: false))
actors_dep = declare_dependency(link_with: actors_lib, dependencies: actors_deps)

containers_tests = files(
  'src/containers/containers_test.cpp',
  'src/containers/cursor_test.cpp',
  'src/containers/event_log_test.cpp',
  'src/containers/fixed_string_test.cpp',
  'src/containers/fixed_test.cpp',
  'src/containers/floats_test.cpp',
  'src/containers/hash_map_test.cpp',
  'src/containers/map_test.cpp',
  'src/containers/optional_test.cpp',
  'src/containers/pool_test.cpp',
  'src/containers/ring_test.cpp',
  'src/containers/string_test.cpp',
  'src/containers/table_test.cpp',
  'src/containers/vector_test.cpp',
)
actors_tests = files(
  'src/application_test.cpp',
  'src/result_hash_test.cpp',
  'src/manifest_test.cpp',
  'src/time_text_test.cpp',
  'src/memory/arena_test.cpp',
  'src/memory/undo_log_test.cpp',
  'src/messages/address_test.cpp',
  'src/messages/encode_test.cpp',
  'src/state/arena_check_test.cpp',
  'src/state/fields_test.cpp',
  'src/state/migrate_test.cpp',
  'src/state/persistent_test.cpp',
  'src/state/state_descriptor_test.cpp',
  'src/state/state_view_test.cpp',
)
test_messages = custom_target('test_messages', input: 'testing/test_messages.fbs', kwargs: compile_schema)
float_messages = custom_target('float_messages', input: 'testing/float_messages.fbs', kwargs: compile_schema)
