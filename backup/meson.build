# SPDX-License-Identifier: Apache-2.0
backup_sources = files(
  'agent.cpp',
  'backup.cpp',
  'chunk.cpp',
  'feed.cpp',
  'fetch.cpp',
  'rclone_process.cpp',
  'rclone_server.cpp',
  'restore.cpp',
  'shadow.cpp',
  'source.cpp',
  'store.cpp',
)
backup_lib = static_library('lockstep_backup', backup_sources, dependencies: [replay_dep, cold_pch_dep], override_options: cold_code)
backup_dep = declare_dependency(link_with: backup_lib, dependencies: replay_dep)

backup_tests = files('backup_test.cpp')
