// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The resources that the host grants this process: its CPU set, cgroup limits (v1 and v2) and rlimits. Thread-safe.

#include <algorithm>
#include <cstdint>
#include <string>
#include <vector>

namespace lockstep {

struct HostLimits {
  static constexpr std::uint64_t unlimited = UINT64_MAX;

  std::vector<int> cpus;    ///< The CPUs on which the process may run.
  std::uint32_t cores = 1;  ///< Threads that can be busy at once, given `cpus` and the CPU quota.
  std::uint64_t memory_bytes =
      unlimited;  ///< The least of physical memory, the cgroup limit, RLIMIT_AS and RLIMIT_DATA.
  std::uint64_t cgroup_memory_bytes = unlimited;
  bool has_data_limit = false;           ///< RLIMIT_DATA is set.
  std::uint64_t open_files = unlimited;  ///< RLIMIT_NOFILE.
  std::uint64_t file_bytes = unlimited;  ///< RLIMIT_FSIZE.
  std::uint64_t threads = unlimited;     ///< The lesser of pids.max and RLIMIT_NPROC. Shared with other processes.
};

/// Returns the limits as they were at the first call.
[[nodiscard]] const HostLimits& host_limits();

/// Returns the directories of a process's cgroups and their ancestors. `process` is a directory such as /proc/self.
[[nodiscard]] std::vector<std::string> cgroup_directories(const std::string& process);

/// Lowers `limits` to those of a process's cgroups and their ancestors.
void apply_cgroup_limits(const std::string& process, HostLimits& limits);

/// The memory that the kernel cannot reclaim, and the amount at which it would kill a process.
struct MemoryUse {
  std::uint64_t used_bytes = 0;
  std::uint64_t limit_bytes = HostLimits::unlimited;

  /// Returns the use beyond which a greedy handler or command is stopped. The rest is for the kernel and its caches.
  [[nodiscard]] std::uint64_t safe_bytes() const {
    return limit_bytes - std::min<std::uint64_t>(limit_bytes / 8, 2ULL << 30);
  }
};

/// Returns the current figures of whichever is closest to its safe_bytes(): one of `cgroups`, with all its processes,
/// or the host. On the host, the use is that of this process, and the limit adds the available memory and swap. See
/// "Memory Interface Files" in the kernel's cgroup-v2.rst, and proc_meminfo(5).
[[nodiscard]] MemoryUse read_memory_use_in(const std::vector<std::string>& cgroups);
/// Does the same for the cgroups of this process. If RLIMIT_DATA or RLIMIT_AS is tighter, the use is that of this
/// process, and the limit adds what it may still map.
[[nodiscard]] MemoryUse read_memory_use();

}  // namespace lockstep
