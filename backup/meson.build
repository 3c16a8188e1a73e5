# SPDX-License-Identifier: Apache-2.0
# ../test_kit/meson.build compiles these sources.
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

backup_tests = files('backup_test.cpp')
