# SPDX-License-Identifier: Apache-2.0
# The bulk hash is compiled once per vector width and selected at run time (digest_bulk.hpp).
bulk_hash_libs = []
if host_machine.cpu_family() == 'x86_64'
  foreach name, flag : {'avx2': '-mavx2', 'avx512': '-mavx512f'}
    bulk_hash_libs += static_library('lockstep_digest_' + name, 'digest_bulk.cpp',
      cpp_args: [flag, '-funroll-loops', '-DLOCKSTEP_BULK_HASH=bulk_hash_' + name],
      dependencies: [root_dep, xxhash_dep])
  endforeach
endif

base_sources = files(
  'abort_process.cpp',
  'assert.cpp',
  'clock.cpp',
  'digest.cpp',
  'connection_slots.cpp',
  'eviction.cpp',
  'histogram.cpp',
  'ipc_channel.cpp',
  'json_writer.cpp',
  'siphash.cpp',
  'state_digest.cpp',
  'text.cpp',
)
base_cold_sources = files(
  'child_process.cpp',
  'error.cpp',
  'host_limits.cpp',
  'host_resolver.cpp',
  'instantiations.cpp',
  'json_text.cpp',
  'log.cpp',
  'shared_memory.cpp',
  'temporary_directory.cpp',
)
if get_option('b_coverage')
  base_sources += files('coverage.cpp')
endif
base_deps = [root_dep, fmt_dep, thread_dep]
base_cold_lib = static_library('lockstep_base_cold', base_cold_sources, dependencies: [base_deps, json_dep, cold_pch_dep],
  override_options: cold_code, build_by_default: false)
base_lib = static_library('lockstep_base', base_sources, dependencies: [base_deps, xxhash_dep, pch_dep],
  objects: base_cold_lib.extract_all_objects(recursive: false), link_with: bulk_hash_libs)
base_dep = declare_dependency(link_with: base_lib, dependencies: base_deps)

base_tests = files(
  'child_process_test.cpp',
  'digest_test.cpp',
  'connection_slots_test.cpp',
  'eviction_test.cpp',
  'histogram_test.cpp',
  'json_writer_test.cpp',
  'siphash_test.cpp',
  'text_test.cpp',
)
