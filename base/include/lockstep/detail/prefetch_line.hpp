// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A prefetch that the compiler cannot remove.

namespace lockstep {

/// Starts to load the cache line at `address`, which need not be valid.
[[gnu::always_inline]] inline void prefetch_line(const void* address) {
  __builtin_prefetch(address);
  // g++ takes a function that only prefetches for one without effects, and deletes the calls to it.
  asm volatile("");
}

}  // namespace lockstep
