# SPDX-License-Identifier: Apache-2.0
# ../test_kit/meson.build compiles these sources.
history_sources = files(
  'boundary_states.cpp',
  'cut.cpp',
  'events.cpp',
  'executables.cpp',
  'history.cpp',
  'record_export.cpp',
  'release_runner.cpp',
)
