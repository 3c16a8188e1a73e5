# SPDX-License-Identifier: Apache-2.0
# Two libraries, of which a node needs only the first.
replay_core_sources = files(
  'core/actor_hashes.cpp',
  'core/actor_names.cpp',
  'core/bundle.cpp',
  'core/data_directory.cpp',
  'core/evidence.cpp',
  'core/hash_compare.cpp',
  'core/journal_range.cpp',
  'core/message_decoder.cpp',
  'core/position.cpp',
  'core/record_printer.cpp',
  'core/recorded_roots.cpp',
  'core/release_executable.cpp',
  'core/releases.cpp',
  'core/replay.cpp',
  'core/replay_cache.cpp',
  'core/replay_start.cpp',
  'core/replayer.cpp',
  'core/replica_pair.cpp',
  'core/snapshot_check.cpp',
  'core/stored_manifest.cpp',
)
replay_tools_sources = files(
  'checks/call_checker.cpp',
  'checks/call_log.cpp',
  'checks/call_traps.cpp',
  'checks/comparison.cpp',
  'checks/full_replay.cpp',
  'checks/handler_heap.cpp',
  'checks/imports.cpp',
  'checks/invariant_checker.cpp',
  'checks/lint/executable.cpp',
  'checks/lint/lint.cpp',
  'checks/lint/rules.cpp',
  'checks/lint/source_file.cpp',
  'checks/matrix.cpp',
  'checks/replay_stream.cpp',
  'checks/variation.cpp',
  'checks/write_checker.cpp',
  'debugger/bisect.cpp',
  'debugger/blame.cpp',
  'debugger/change_tracker.cpp',
  'debugger/entry_points.cpp',
  'debugger/gdb/gdb.cpp',
  'debugger/invocation_record.cpp',
  'debugger/invocation_recorder.cpp',
  'debugger/profile.cpp',
  'debugger/record_finder.cpp',
  'debugger/request_log.cpp',
  'debugger/state_report.cpp',
  'debugger/state_source.cpp',
  'debugger/store_watch.cpp',
  'debugger/trace.cpp',
  'export/exact_sql.cpp',
  'export/row_lookups.cpp',
  'export/table_writers.cpp',
  'export/tables.cpp',
  'releases/release_replay.cpp',
)

# The gdb extension is embedded, so that an application needs no installed files to debug a journal.
gdb_modules = ''
foreach name : ['commands.py', 'debuggee.py', 'navigator.py', 'printers.py']
  gdb_modules += '{"' + name + '", R"python(' + import('fs').read('debugger/gdb' / name) + ')python"},'
endforeach
configure_file(input: 'debugger/gdb/gdb_modules.hpp.in', output: 'gdb_modules.hpp',
  configuration: {'modules': gdb_modules})

replay_deps = [protocols_dep, json_dep, openssl_dep, sqlite_dep]
replay_options = {'dependencies': [replay_deps, cold_pch_dep], 'override_options': cold_code}
replay_core_lib = static_library('lockstep_replay_core', replay_core_sources, kwargs: replay_options)
replay_tools_lib = static_library('lockstep_replay_tools', replay_tools_sources, kwargs: replay_options)
replay_core_dep = declare_dependency(link_with: replay_core_lib, dependencies: replay_deps)
replay_tools_dep = declare_dependency(link_with: replay_tools_lib, dependencies: replay_core_dep)

replay_tests = files(
  'checks/call_checker_test.cpp',
  'checks/comparison_test.cpp',
  'checks/lint/source_file_test.cpp',
  'checks/write_checker_test.cpp',
  'core/evidence_test.cpp',
  'core/hash_compare_test.cpp',
  'core/journal_range_test.cpp',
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
