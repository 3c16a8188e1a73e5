// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Prefetches a cache line in exclusive state, so that a later write does not stall on another core's copy. The address
/// need not be valid.

namespace lockstep {

inline void prefetch_for_write(const void* address) {
#if defined(__x86_64__)
  // Use assembly, because __builtin_prefetch() emits a read prefetch unless CPU-specific compiler flags are set.
  // A CPU that lacks prefetchw treats the instruction as a no-op.
  asm volatile("prefetchw (%0)" : : "r"(address));
#else
  __builtin_prefetch(address, 1);
#endif
}

}  // namespace lockstep
