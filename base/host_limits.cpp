// SPDX-License-Identifier: Apache-2.0
#include "base/host_limits.hpp"

#include <sys/resource.h>
#include <unistd.h>

#include <algorithm>
#include <cstdlib>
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

std::uint64_t cgroup_memory_limit(const std::string& directory) {
  return std::min({cgroup_value(directory + "/memory.max"), cgroup_value(directory + "/memory.high"),
                   cgroup_value(directory + "/memory.limit_in_bytes")});
}

/// Adds up some values of a file whose lines start with a name and a number.
std::uint64_t sum_of_fields(const std::string& path, std::initializer_list<std::string_view> names) {
  std::ifstream file(path);
  std::uint64_t sum = 0;
  for (std::string name, rest; file >> name && std::getline(file, rest);)
    if (std::ranges::count(names, name) != 0) sum += std::strtoull(rest.c_str(), nullptr, 10);
  return sum;
}

std::uint64_t cgroup_memory_used(const std::string& directory) {
  const std::string path = directory + "/memory.stat";
  const bool is_version_2 = ::access((directory + "/memory.max").c_str(), F_OK) == 0;
  if (!is_version_2) return sum_of_fields(path, {"total_rss", "total_shmem"});
  return sum_of_fields(path, {"anon", "shmem", "sock", "kernel_stack", "pagetables", "slab_unreclaimable"});
}

std::uint64_t physical_memory_bytes() {
  return static_cast<std::uint64_t>(::sysconf(_SC_PHYS_PAGES) * ::sysconf(_SC_PAGESIZE));
}

void apply_cgroup(const std::string& directory, HostLimits& limits) {
  const auto value = [&](const char* name, int column = 0) { return cgroup_value(directory + "/" + name, column); };
  apply_cpu_quota(value("cpu.max"), value("cpu.max", 1), limits);
  apply_cpu_quota(value("cpu.cfs_quota_us"), value("cpu.cfs_period_us"), limits);
  limits.cgroup_memory_bytes = std::min(limits.cgroup_memory_bytes, cgroup_memory_limit(directory));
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

std::uint64_t own_resident_bytes() {
  return 1024 * sum_of_fields("/proc/self/status", {"RssAnon:", "RssShmem:"});
}

MemoryUse tighter_of(const MemoryUse& first, const MemoryUse& second) {
  return second.safe_bytes() + first.used_bytes < first.safe_bytes() + second.used_bytes ? second : first;
}

/// `field` is the line of proc_pid_status(5) that `resource` limits.
MemoryUse apply_rlimit(const MemoryUse& use, int resource, std::string_view field) {
  const std::uint64_t limit_bytes = soft_limit(resource);
  if (limit_bytes == HostLimits::unlimited) return use;
  const std::uint64_t mapped_bytes = std::min(1024 * sum_of_fields("/proc/self/status", {field}), limit_bytes);
  const std::uint64_t own_bytes = own_resident_bytes();
  return tighter_of(use, {own_bytes, own_bytes + limit_bytes - mapped_bytes});
}

HostLimits read_host_limits() {
  HostLimits limits;
  limits.cpus = affinity_cpus();
  limits.cores = std::max(1U, static_cast<std::uint32_t>(limits.cpus.size()));
  limits.memory_bytes = std::min({physical_memory_bytes(), soft_limit(RLIMIT_AS), soft_limit(RLIMIT_DATA)});
  limits.has_data_limit = soft_limit(RLIMIT_DATA) != HostLimits::unlimited;
  limits.open_files = soft_limit(RLIMIT_NOFILE);
  limits.file_bytes = soft_limit(RLIMIT_FSIZE);
  if (::getuid() != 0) limits.threads = soft_limit(RLIMIT_NPROC);  // The kernel exempts root.
  apply_cgroup_limits("/proc/self", limits);
  return limits;
}

}  // namespace

std::vector<std::string> cgroup_directories(const std::string& process) {
  std::vector<std::string> directories;
  std::ifstream mounts(process + "/mountinfo");  // See proc_pid_mountinfo(5).
  for (std::string line; std::getline(mounts, line);) {
    const std::size_t separator = line.find(" - cgroup");
    if (separator == std::string::npos) continue;
    std::string skipped, root, mount_point, type, options;
    std::istringstream(line) >> skipped >> skipped >> skipped >> root >> mount_point;
    std::istringstream(line.substr(separator)) >> skipped >> type >> skipped >> options;
    std::string path = cgroup_path(process, type, options);
    if (root != "/" && path.starts_with(root)) path.erase(0, root.size());  // A container mounts only its own subtree.
    for (; path.contains('/'); path.erase(path.rfind('/'))) directories.push_back(mount_point + path);
    directories.push_back(mount_point);
  }
  return directories;
}

void apply_cgroup_limits(const std::string& process, HostLimits& limits) {
  for (const std::string& directory : cgroup_directories(process)) apply_cgroup(directory, limits);
}

MemoryUse read_memory_use_in(const std::vector<std::string>& cgroups) {
  const std::uint64_t own_bytes = own_resident_bytes();
  const std::uint64_t available_bytes = 1024 * sum_of_fields("/proc/meminfo", {"MemAvailable:", "SwapFree:"});
  const bool has_meminfo = ::access("/proc/meminfo", R_OK) == 0;
  MemoryUse tightest{own_bytes, has_meminfo ? own_bytes + available_bytes : physical_memory_bytes()};
  for (const std::string& directory : cgroups) {
    const std::uint64_t limit_bytes = cgroup_memory_limit(directory);
    if (limit_bytes > physical_memory_bytes()) continue;
    tightest = tighter_of(tightest, {cgroup_memory_used(directory), limit_bytes});
  }
  return tightest;
}

MemoryUse read_memory_use() {
  // Never destroyed, because threads may still use it at exit.
  static const auto& cgroups = *new std::vector(cgroup_directories("/proc/self"));
  const MemoryUse use = apply_rlimit(read_memory_use_in(cgroups), RLIMIT_AS, "VmSize:");
  // An RLIMIT_DATA that appears later is the node's own, for one slow handler.
  return host_limits().has_data_limit ? apply_rlimit(use, RLIMIT_DATA, "VmData:") : use;
}

const HostLimits& host_limits() {
  static const HostLimits limits = read_host_limits();
  return limits;
}

}  // namespace lockstep
