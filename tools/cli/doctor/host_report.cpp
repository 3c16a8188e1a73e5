// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/doctor/host_report.hpp"

#include <fcntl.h>
#include <fmt/format.h>
#include <linux/capability.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/statfs.h>
#include <sys/sysmacros.h>
#include <sys/utsname.h>
#include <unistd.h>

#include <cerrno>
#include <filesystem>
#include <fstream>
#include <utility>

#include "base/descriptor.hpp"
#include "base/error.hpp"
#include "base/host_limits.hpp"
#include "runtime/io/text_files.hpp"
#include "tools/cli/doctor/host_tuning.hpp"

namespace lockstep::io {
namespace {

namespace fs = std::filesystem;

Capability row(std::string feature, bool good, std::string here, std::string instead = "", std::string remedy = "") {
  if (good) return {std::move(feature), true, std::move(here), "", ""};
  return {std::move(feature), false, std::move(here), std::move(instead), std::move(remedy)};
}

/// Returns the word in brackets: "always [madvise] never" -> "madvise".
std::string chosen(std::string_view choices) {
  const std::size_t open = choices.find('['), close = choices.find(']');
  if (close == std::string_view::npos || open >= close) return std::string(choices);
  return std::string(choices.substr(open + 1, close - open - 1));
}

void add_kernel(std::vector<Capability>& rows) {
  utsname name{};
  ::uname(&name);
  int major = 0, minor = 0;
  const bool parsed = std::sscanf(name.release, "%d.%d", &major, &minor) == 2;  // NOLINT(cert-err34-c)
  rows.push_back(row("kernel 6.1 or newer", parsed && (major > 6 || (major == 6 && minor >= 1)), name.release,
                     "see the io_uring rows", "use Linux 6.1 or newer"));
  const auto disabled = number_in("/proc/sys/kernel/io_uring_disabled");
  rows.push_back(row("sysctl kernel.io_uring_disabled", disabled.value_or(0) == 0,
                     disabled ? std::to_string(*disabled) : "absent", "epoll", "sysctl -w kernel.io_uring_disabled=0"));
  const auto seccomp = status_field("Seccomp").value_or(0);
  rows.push_back({"seccomp filter", true, seccomp == 2 ? "yes (fine while io_uring works)" : "none", "", ""});
}

bool has_capability(unsigned number) {
  const auto text = field_in("/proc/self/status", "CapEff");
  return text && ((std::strtoull(text->c_str(), nullptr, 16) >> number) & 1) != 0;
}

void add_limits(std::vector<Capability>& rows) {
  rlimit limit{};
  ::getrlimit(RLIMIT_MEMLOCK, &limit);
  const std::string bytes = limit.rlim_cur == RLIM_INFINITY ? "unlimited" : fmt::format("{} KiB", limit.rlim_cur >> 10);
  rows.push_back(
      {"lockable memory", true, bytes + (has_capability(CAP_IPC_LOCK) ? ", not enforced (CAP_IPC_LOCK)" : ""), "", ""});
  ::getrlimit(RLIMIT_NOFILE, &limit);
  rows.push_back(row("descriptors for 4096 connections", limit.rlim_cur >= 4096 + 1024, std::to_string(limit.rlim_cur),
                     "fewer connections", "ulimit -n 8192, or set LimitNOFILE= in the systemd unit"));
}

void add_memory(std::vector<Capability>& rows) {
  rows.push_back({"memory limit", true, fmt::format("{} MiB", host_limits().memory_bytes >> 20), "", ""});
  const std::string free = field_in("/proc/meminfo", "HugePages_Free").value_or("0");
  rows.push_back(row("free huge pages (2 MiB)", free != "0", free, "transparent huge pages or regular pages",
                     "sysctl -w vm.nr_hugepages=N"));
  const std::string choice = chosen(line_of("/sys/kernel/mm/transparent_hugepage/enabled").value_or("absent"));
  rows.push_back(row("transparent huge pages", choice == "always" || choice == "madvise", choice, "regular pages",
                     "echo madvise > /sys/kernel/mm/transparent_hugepage/enabled"));
}

void add_processors(std::vector<Capability>& rows) {
  const std::size_t count = host_limits().cores;
  rows.push_back(row("available CPUs", count >= 2, fmt::format("{} of {}", count, ::sysconf(_SC_NPROCESSORS_ONLN)),
                     "a single thread", "allow at least two CPUs"));
  const std::string clock = line_of("/sys/devices/system/clocksource/clocksource0/current_clocksource").value_or("?");
  rows.push_back(row("vDSO clock source", clock == "tsc" || clock == "kvm-clock" || clock == "arch_sys_counter", clock,
                     "a system call per clock read", "choose tsc in /sys/devices/system/clocksource"));
}

void add_network(std::vector<Capability>& rows) {
  const auto backlog = number_in("/proc/sys/net/core/somaxconn").value_or(0);
  rows.push_back(row("listen backlog (net.core.somaxconn)", backlog >= 1024, std::to_string(backlog),
                     "a shorter accept queue", "sysctl -w net.core.somaxconn=4096"));
}

fs::path nearest_existing(const std::string& directory) {
  std::error_code ignored;
  fs::path path = fs::absolute(directory.empty() ? "." : directory, ignored);
  while (!fs::exists(path, ignored) && path.has_relative_path()) path = path.parent_path();
  return path;
}

/// Returns 0 if `directory` supports O_DIRECT, otherwise the errno.
int direct_io_error(const fs::path& directory) {
  const Descriptor file(::open(directory.c_str(), O_TMPFILE | O_RDWR | O_DIRECT | O_CLOEXEC, 0600));
  return file.is_open() ? 0 : errno;
}

void add_direct_io(std::vector<Capability>& rows, const fs::path& directory) {
  const int error = direct_io_error(directory);
  rows.push_back(row("direct I/O (O_DIRECT)", error == 0, error == 0 ? "yes" : errno_text(error),
                     "buffered writes with fdatasync", "put the data directory on ext4 or xfs"));
  struct statfs space{};
  if (::statfs(directory.c_str(), &space) != 0) return;
  const std::uint64_t free_mib = (std::uint64_t{space.f_bavail} * static_cast<std::uint64_t>(space.f_bsize)) >> 20;
  rows.push_back(row("free space for the journal", free_mib >= 1024, fmt::format("{} MiB", free_mib),
                     "writes stall when the disk is full", "free at least 1 GiB"));
}

/// Returns the sysfs path of the disk that holds `directory`. Returns an empty path for a file system without a block
/// device, such as overlayfs, tmpfs or NFS.
fs::path disk_of(const fs::path& directory) {
  struct stat status{};
  if (::stat(directory.c_str(), &status) != 0) return {};
  std::error_code error;
  fs::path device =
      fs::canonical(fmt::format("/sys/dev/block/{}:{}", major(status.st_dev), minor(status.st_dev)), error);
  if (error) return {};
  return fs::exists(device / "queue", error) ? device : device.parent_path();
}

/// Returns the CPUs that handle the disk's interrupts. A thread spinning on one of them delays I/O.
std::string interrupt_cpus(const fs::path& disk) {
  std::error_code error;
  // Interrupts are named after the virtio device ("virtio1-req.0") or the NVMe controller ("nvme1q2").
  const std::string virtio = fs::canonical(disk / "device", error).filename().string();
  const std::string name = disk.filename().string();
  const std::string prefix = name.starts_with("nvme") ? name.substr(0, name.find('n', 4)) + "q" : virtio + "-";
  if (prefix == "-") return {};
  std::string cpus;
  std::ifstream interrupts("/proc/interrupts");
  for (std::string line; std::getline(interrupts, line);) {
    const bool config = line.find("config") != std::string::npos;
    if (line.find(prefix) == std::string::npos || config) continue;
    const std::string number = line.substr(line.find_first_not_of(' '), line.find(':') - line.find_first_not_of(' '));
    const auto list = line_of("/proc/irq/" + number + "/effective_affinity_list");
    if (list) cpus += (cpus.empty() ? "" : ",") + *list;
  }
  return cpus;
}

void add_disk(std::vector<Capability>& rows, const fs::path& directory) {
  add_direct_io(rows, directory);
  const fs::path disk = disk_of(directory);
  if (disk.empty()) {
    rows.push_back({"disk of " + directory.string(), true, "not a local block device", "", ""});
    return;
  }
  const std::string cache = line_of((disk / "queue/write_cache").string()).value_or("?");
  rows.push_back({"disk write cache (" + disk.filename().string() + ")", true,
                  cache == "write back" ? "write back: each sync is a flush" : cache, "", ""});
  const std::string cpus = interrupt_cpus(disk);
  if (!cpus.empty())
    rows.push_back({"CPUs handling disk interrupts", true, cpus + " (do not pin spinning threads there)", "", ""});
}

}  // namespace

std::vector<Capability> probe_host(const std::string& data_directory) {
  std::vector<Capability> rows;
  add_kernel(rows);
  add_limits(rows);
  add_memory(rows);
  add_processors(rows);
  add_network(rows);
  const fs::path there = nearest_existing(data_directory);
  std::error_code ignored;
  if (!data_directory.empty() && !fs::exists(data_directory, ignored))
    rows.push_back(row("data directory", false, "not found",
                       "the disk of " + there.string() + ", where `serve` would create it",
                       data_directory + " does not exist; check the path, or run `serve` to create it"));
  add_disk(rows, there);
  for (Capability& tuning : check_tuning(read_tuning_facts())) rows.push_back(std::move(tuning));
  return rows;
}

}  // namespace lockstep::io
