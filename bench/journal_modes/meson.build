# SPDX-License-Identifier: Apache-2.0
executable('bench_journal_modes', 'bench_journal_modes.cpp', 'hot_thread.cpp',
  'journal_feed.cpp', dependencies: [bench_dep, matching_dep, tools_dep], kwargs: no_unity)
