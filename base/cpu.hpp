// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Hints and controls for the CPU that runs the calling thread.

#include <sched.h>

#include <cstddef>
#include <vector>

namespace lockstep {

/// Returns the CPUs in the calling thread's affinity mask, or none on failure.
[[nodiscard]] inline std::vector<int> affinity_cpus() {
  std::vector<int> cpus;
  cpu_set_t set;
  CPU_ZERO(&set);
  if (sched_getaffinity(0, sizeof set, &set) != 0) return cpus;
  for (int cpu = 0; cpu < CPU_SETSIZE; ++cpu)
    if (CPU_ISSET(static_cast<unsigned>(cpu), &set)) cpus.push_back(cpu);
  return cpus;
}

/// Issues the CPU's spin-wait hint.
inline void cpu_relax() {
#if defined(__x86_64__) || defined(__i386__)
  __builtin_ia32_pause();
#elif defined(__aarch64__)
  asm volatile("yield");
#endif
}

/// Prefetches a cache line in exclusive state, so that a later write does not stall on another core's copy. The address
/// need not be valid.
inline void prefetch_for_write(const void* address) {
#if defined(__x86_64__)
  // Use assembly, because __builtin_prefetch() emits a read prefetch unless CPU-specific compiler flags are set.
  // A CPU that lacks prefetchw treats the instruction as a no-op.
  asm volatile("prefetchw (%0)" : : "r"(address));
#else
  __builtin_prefetch(address, 1);
  asm volatile("");  // As in prefetch_line().
#endif
}

/// Cache line size, for avoiding false sharing. std::hardware_destructive_interference_size is unsuitable because it
/// varies with -mtune.
inline constexpr std::size_t cache_line_bytes = 64;

}  // namespace lockstep
