# SPDX-License-Identifier: Apache-2.0
# Link libc and libstdc++ first, so that jemalloc and mimalloc do not replace malloc and operator new.
executable('bench_arena', 'bench_arena.cpp', 'peer_allocators.cpp', dependencies: bench_dep,
  link_args: ['-Wl,--push-state,--no-as-needed', '-l:libc.so.6', '-lstdc++', '-ljemalloc', '-lmimalloc',
    '-Wl,--pop-state'], kwargs: no_unity)
