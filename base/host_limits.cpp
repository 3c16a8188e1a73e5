// SPDX-License-Identifier: Apache-2.0
#include "base/host_limits.hpp"

#include <sys/resource.h>
#include <unistd.h>

#include <algorithm>
#include <fstream>
#include <sstream>

#include "base/cpu.hpp"
#include "base/text.hpp"

namespace lockstep {
namespace {

/// Reads a number from a cgroup file. A missing file, "max" and -1 all mean that there is no limit.
std::uint64_t cgroup_value(const std::string& path, int column = 0) {
  std::ifstream file(path);
  std::string word;
  for (int i = 0; i <= column; ++i) file >> word;
  return parse_decimal<std::uint64_t>(word).value_or(HostLimits::unlimited);
}

/// Limits `cores` to the cgroup's CPU quota. Rounds down, because the kernel suspends a process that exceeds its quota
/// for the rest of the period.
void apply_cpu_quota(std::uint64_t quota_us, std::uint64_t period_us, HostLimits& limits) {
  if (quota_us == HostLimits::unlimited || period_us == 0) return;
  limits.cores = static_cast<std::uint32_t>(std::clamp<std::uint64_t>(quota_us / period_us, 1, limits.cores));
}

void apply_cgroup(const std::string& directory, HostLimits& limits) {
  const auto value = [&](const char* name, int column = 0) { return cgroup_value(directory + "/" + name, column); };
  apply_cpu_quota(value("cpu.max"), value("cpu.max", 1), limits);
  apply_cpu_quota(value("cpu.cfs_quota_us"), value("cpu.cfs_period_us"), limits);
  limits.cgroup_memory_bytes =
      std::min({limits.cgroup_memory_bytes, value("memory.max"), value("memory.high"), value("memory.limit_in_bytes")});
  limits.memory_bytes = std::min(limits.memory_bytes, limits.cgroup_memory_bytes);
  limits.threads = std::min(limits.threads, value("pids.max"));
}

/// Returns the process's cgroup in the hierarchy that is mounted with the given file system type and options.
std::string cgroup_path(const std::string& process, const std::string& type, const std::string& options) {
  std::ifstream file(process + "/cgroup");
  std::string id, controllers, path;
  while (std::getline(file, id, ':') && std::getline(file, controllers, ':') && std::getline(file, path))
    if (type == "cgroup2" ? controllers.empty() : (options + ",").contains("," + controllers + ",")) return path;
  return {};
}

std::uint64_t soft_limit(int resource) {
  rlimit limit{};
  return ::getrlimit(resource, &limit) != 0 || limit.rlim_cur == RLIM_INFINITY ? HostLimits::unlimited : limit.rlim_cur;
}

HostLimits read_host_limits() {
  HostLimits limits;
  limits.cpus = affinity_cpus();
  limits.cores = std::max(1U, static_cast<std::uint32_t>(limits.cpus.size()));
  const auto physical_bytes = static_cast<std::uint64_t>(::sysconf(_SC_PHYS_PAGES) * ::sysconf(_SC_PAGESIZE));
  limits.memory_bytes = std::min({physical_bytes, soft_limit(RLIMIT_AS), soft_limit(RLIMIT_DATA)});
  limits.open_files = soft_limit(RLIMIT_NOFILE);
  limits.file_bytes = soft_limit(RLIMIT_FSIZE);
  if (::getuid() != 0) limits.threads = soft_limit(RLIMIT_NPROC);  // The kernel exempts root.
  apply_cgroup_limits("/proc/self", limits);
  return limits;
}

}  // namespace

void apply_cgroup_limits(const std::string& process, HostLimits& limits) {
  std::ifstream mounts(process + "/mountinfo");  // See proc_pid_mountinfo(5).
  for (std::string line; std::getline(mounts, line);) {
    const std::size_t separator = line.find(" - cgroup");
    if (separator == std::string::npos) continue;
    std::string skipped, root, mount_point, type, options;
    std::istringstream(line) >> skipped >> skipped >> skipped >> root >> mount_point;
    std::istringstream(line.substr(separator)) >> skipped >> type >> skipped >> options;
    std::string path = cgroup_path(process, type, options);
    if (root != "/" && path.starts_with(root)) path.erase(0, root.size());  // A container mounts only its own subtree.
    for (; path.contains('/'); path.erase(path.rfind('/'))) apply_cgroup(mount_point + path, limits);
    apply_cgroup(mount_point, limits);
  }
}

const HostLimits& host_limits() {
  static const HostLimits limits = read_host_limits();
  return limits;
}

}  // namespace lockstep
