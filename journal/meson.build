# SPDX-License-Identifier: Apache-2.0
journal_sources = files(
  'disk/corrupt_read.cpp',
  'disk/directory_lock.cpp',
  'disk/file_copy.cpp',
  'disk/posix_disk.cpp',
  'disk/posix_files.cpp',
  'format/block.cpp',
  'format/directory.cpp',
  'format/hard_state.cpp',
  'format/hash_log.cpp',
  'format/log_base.cpp',
  'format/segment_file.cpp',
  'read/anchors.cpp',
  'read/block_stream.cpp',
  'read/corrupt_header.cpp',
  'read/gaps.cpp',
  'read/look_ahead.cpp',
  'read/reader.cpp',
  'read/segment_scan.cpp',
  'read/preallocated.cpp',
  'read/uncommitted_positions.cpp',
  'read/tail_classification.cpp',
  'repair/inspect.cpp',
  'repair/repair.cpp',
  'repair/segment_builder.cpp',
  'repair/skips.cpp',
  'repair/slice.cpp',
  'snapshot/sealed_start.cpp',
  'snapshot/snapshot_install.cpp',
  'snapshot/snapshot_reader.cpp',
  'snapshot/snapshot_restore.cpp',
  'snapshot/snapshot_writer.cpp',
  'snapshot/snapshots.cpp',
  'write/append_record.cpp',
  'write/recovery.cpp',
  'write/retention.cpp',
  'write/maintenance.cpp',
  'write/writer.cpp',
)
journal_deps = [base_dep]
# Outside unity builds, so that the mutation tests can wrap position_after(). See runtime/meson.build.
journal_wrapped_lib = static_library('lockstep_journal_wrapped', 'format/batch.cpp',
  dependencies: [journal_deps, pch_dep], override_options: 'unity=off', build_by_default: false)
journal_lib = static_library('lockstep_journal', journal_sources, dependencies: [journal_deps, pch_dep],
  objects: journal_wrapped_lib.extract_all_objects(recursive: false))
journal_dep = declare_dependency(link_with: journal_lib, dependencies: journal_deps)

journal_tests = files(
  'regression_test.cpp',
  'disk/lock_test.cpp',
  'disk/posix_disk_test.cpp',
  'format/format_test.cpp',
  'format/hard_state_test.cpp',
  'format/hash_log_test.cpp',
  'format/log_base_test.cpp',
  'journal_test.cpp',
  'read/corrupt_header_test.cpp',
  'read/reader_test.cpp',
  'read/tail_classification_test.cpp',
  'repair/repair_test.cpp',
  'repair/skips_test.cpp',
  'repair/slice_test.cpp',
  'snapshot/snapshot_install_test.cpp',
  'snapshot/snapshot_restore_test.cpp',
  'snapshot/snapshot_test.cpp',
  'testing/memory_disk_test.cpp',
  'write/crash_test.cpp',
  'write/prune_test.cpp',
  'write/recovery_test.cpp',
  'write/truncate_test.cpp',
  'write/writer_test.cpp',
)
allocation_tests += files(
  'memory_test.cpp',
  'write/allocation_test.cpp',
)
fakes += files('testing/disk_faults.cpp', 'testing/memory_disk.cpp', 'testing/memory_file.cpp')
allocation_tests += files('testing/heap_count.cpp')
