// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Three allocators in one process. jemalloc and mimalloc are linked after glibc, so they do not replace malloc, and
/// are called through their own APIs.

#include <cstddef>

namespace lockstep::bench {

struct HeapFunctions {
  void* (*allocate)(std::size_t bytes);
  void (*free)(void* block);
};

/// These functions exit if malloc has been replaced, for example by LD_PRELOAD.
[[nodiscard]] HeapFunctions glibc_malloc();
[[nodiscard]] HeapFunctions jemalloc();
[[nodiscard]] HeapFunctions mimalloc();

}  // namespace lockstep::bench
