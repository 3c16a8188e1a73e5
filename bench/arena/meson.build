# SPDX-License-Identifier: Apache-2.0
# libc and libstdc++ first: what the allocators behind them also have, malloc and operator new, is theirs in this program.
executable('bench_arena', 'bench_arena.cpp', 'peer_allocators.cpp', dependencies: bench_dep,
  link_args: ['-Wl,--push-state,--no-as-needed', '-l:libc.so.6', '-lstdc++', '-ljemalloc', '-lmimalloc', '-Wl,--pop-state'],
  kwargs: no_unity)
