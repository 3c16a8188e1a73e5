// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The resources that the host grants this process: its CPU set, cgroup limits (v1 and v2) and rlimits. Thread-safe.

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
  std::uint64_t open_files = unlimited;  ///< RLIMIT_NOFILE.
  std::uint64_t file_bytes = unlimited;  ///< RLIMIT_FSIZE.
  std::uint64_t threads = unlimited;     ///< The lesser of pids.max and RLIMIT_NPROC. Shared with other processes.
};

/// Returns the limits as they were at the first call.
[[nodiscard]] const HostLimits& host_limits();

/// Lowers `limits` to those of a process's cgroups and their ancestors. `process` is a directory such as /proc/self.
void apply_cgroup_limits(const std::string& process, HostLimits& limits);

}  // namespace lockstep
