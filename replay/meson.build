# SPDX-License-Identifier: Apache-2.0
replay_core_sources = files(
  'core/actor_hashes.cpp',
  'core/actor_list.cpp',
  'core/actor_names.cpp',
  'core/breaks.cpp',
  'core/bundle.cpp',
  'core/data_directory.cpp',
  'core/evidence.cpp',
  'core/hash_compare.cpp',
  'core/history_file.cpp',
  'core/journal_range.cpp',
  'core/lazy_snapshot.cpp',
  'core/message_decoder.cpp',
  'core/position.cpp',
  'core/record_printer.cpp',
  'core/recorded_roots.cpp',
  'core/release_executable.cpp',
  'core/releases.cpp',
  'core/replay.cpp',
  'core/replay_start.cpp',
  'core/replayer.cpp',
  'core/replica_pair.cpp',
  'core/snapshot_check.cpp',
  'core/stored_manifest.cpp',
)
replay_checks_sources = files(
  'checks/call_checker.cpp',
  'checks/call_log.cpp',
  'checks/call_traps.cpp',
  'checks/comparison.cpp',
  'checks/delivery_file.cpp',
  'checks/full_replay.cpp',
  'checks/handler_heap.cpp',
  'checks/hosted_checker.cpp',
  'checks/twin_objects.cpp',
  'checks/imports.cpp',
  'checks/invariant_checker.cpp',
  'checks/libm_fingerprint.cpp',
  'checks/lint/executable.cpp',
  'checks/lint/lint.cpp',
  'checks/lint/rules.cpp',
  'checks/lint/source_file.cpp',
  'checks/matrix.cpp',
  'checks/replay_stream.cpp',
  'checks/variation.cpp',
  'checks/write_checker.cpp',
)
replay_debugger_sources = files(
  'debugger/bisect.cpp',
  'debugger/blame.cpp',
  'debugger/change_tracker.cpp',
  'debugger/differing_handlers.cpp',
  'debugger/doubted_requests.cpp',
  'debugger/entry_points.cpp',
  'debugger/gdb/gdb.cpp',
  'debugger/hosted_difference.cpp',
  'debugger/hosted_tracker.cpp',
  'debugger/invocation_record.cpp',
  'debugger/invocation_recorder.cpp',
  'debugger/migration_difference.cpp',
  'debugger/profile.cpp',
  'debugger/record_finder.cpp',
  'debugger/request_log.cpp',
  'debugger/state_report.cpp',
  'debugger/state_source.cpp',
  'debugger/step_search.cpp',
  'debugger/store_watch.cpp',
  'debugger/timer_origin.cpp',
  'debugger/trace.cpp',
  'debugger/value_difference.cpp',
  'export/exact_sql.cpp',
  'export/row_lookups.cpp',
  'export/table_writers.cpp',
  'export/tables.cpp',
)

# The gdb extension is embedded, so that an application needs no installed files to debug a journal.
gdb_modules = ''
foreach name : ['commands.py', 'debuggee.py', 'navigator.py', 'printers.py', 'trap_stops.py']
  gdb_modules += '{"' + name + '", R"python(' + import('fs').read('debugger/gdb' / name) + ')python"},'
endforeach
configure_file(input: 'debugger/gdb/gdb_modules.hpp.in', output: 'gdb_modules.hpp',
  configuration: {'modules': gdb_modules})

# These are three units. With fewer, a compiler would need over 2 GiB of memory.
replay_deps = [cluster_dep, protocols_dep, json_dep, openssl_dep, sqlite_dep, zstd_dep]
replay_options = {'dependencies': [replay_deps, cold_pch_dep], 'override_options': cold_code}
replay_checks_lib = static_library('lockstep_replay_checks', replay_checks_sources, kwargs: replay_options)
replay_debugger_lib = static_library('lockstep_replay_debugger', replay_debugger_sources, kwargs: replay_options)
replay_lib = static_library('lockstep_replay', replay_core_sources, kwargs: replay_options,
  objects: [replay_checks_lib.extract_all_objects(recursive: false), replay_debugger_lib.extract_all_objects(recursive: false)])
replay_dep = declare_dependency(link_with: replay_lib, dependencies: replay_deps)

replay_tests = files(
  'checks/call_checker_test.cpp',
  'checks/comparison_test.cpp',
  'checks/lint/source_file_test.cpp',
  'checks/hosted_checker_test.cpp',
  'checks/write_checker_test.cpp',
  'core/actor_list_test.cpp',
  'core/evidence_test.cpp',
  'core/hash_compare_test.cpp',
  'core/journal_range_test.cpp',
  'core/lazy_snapshot_test.cpp',
  'core/message_decoder_test.cpp',
  'core/recorded_roots_test.cpp',
  'core/replayer_test.cpp',
  'core/stored_manifest_test.cpp',
  'core/upgrade_records_test.cpp',
  'debugger/blame_test.cpp',
  'debugger/change_tracker_test.cpp',
  'debugger/profile_test.cpp',
  'debugger/state_report_test.cpp',
  'debugger/trace_test.cpp',
  'export/tables_test.cpp',
)
allocation_tests += files('core/replay_memory_test.cpp')
