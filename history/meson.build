# SPDX-License-Identifier: Apache-2.0
history_sources = files(
  'boundary_states.cpp',
  'cut.cpp',
  'events.cpp',
  'executables.cpp',
  'history.cpp',
  'record_export.cpp',
  'release_runner.cpp',
)
history_lib = static_library('lockstep_history', history_sources, dependencies: [backup_dep, cold_pch_dep], override_options: cold_code)
history_dep = declare_dependency(link_with: history_lib, dependencies: backup_dep)
