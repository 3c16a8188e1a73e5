// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Heap usage counters for tests. Linking heap_count.cpp replaces the global operator new and delete, so that file is
/// not part of any library. Direct malloc and mmap calls are not counted.
///
/// Any thread may allocate. Read and reset the counters from one thread at a time.

#include <cstdint>

namespace lockstep {

struct HeapCount {
  std::uint64_t allocations = 0;  ///< Number of allocations since program start.
  std::uint64_t live_bytes = 0;   ///< Bytes allocated and not yet freed.
  std::uint64_t peak_bytes = 0;   ///< Highest live_bytes since program start or reset_heap_peak().
};
[[nodiscard]] HeapCount heap_count();

/// Resets the peak to the current usage.
void reset_heap_peak();

}  // namespace lockstep
