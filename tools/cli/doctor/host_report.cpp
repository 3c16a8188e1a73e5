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

#include <algorithm>
#include <cerrno>
#include <charconv>
#include <filesystem>
#include <fstream>
#include <set>
#include <sstream>
#include <utility>

#include "base/cpu.hpp"
#include "base/descriptor.hpp"
#include "base/error.hpp"
#include "base/host_limits.hpp"
#include "runtime/io/text_files.hpp"

namespace lockstep::io {
namespace {

namespace fs = std::filesystem;

// CPU isolation is suggested only on hosts with at least this many CPUs. A smaller host cannot dedicate a CPU to the
// operating system.
constexpr std::size_t min_cpus_for_isolation = 4;
// The smallest acceptable limit on a TCP socket buffer. Replicating a large batch needs about this much. The Linux
// defaults are 6 MiB (receive) and 4 MiB (send).
constexpr std::int64_t min_buffer_bytes = std::int64_t{4} << 20;

std::vector<int> cpus_without(const std::vector<int>& cpus, const std::set<int>& taken) {
  std::vector<int> rest;
  std::ranges::copy_if(cpus, std::back_inserter(rest), [&](int cpu) { return !taken.contains(cpu); });
  return rest;
}

std::string too_few_cpus(const TuningFacts& facts) {
  return fmt::format("{} CPUs: too few to isolate", facts.cpus.size());
}

bool can_isolate(const TuningFacts& facts) {
  return facts.cpus.size() >= min_cpus_for_isolation;
}

/// Returns the CPUs to isolate: all but the first, which is left for the system and interrupts.
std::string proposal(const TuningFacts& facts) {
  return list_of_cpus(std::vector<int>(facts.cpus.begin() + 1, facts.cpus.end()));
}

std::string move_interrupts(const TuningFacts& facts, const std::vector<int>& numbers) {
  std::string list;
  for (const int number : numbers) list += fmt::format("{}{}", list.empty() ? "" : " ", number);
  return fmt::format("for i in {}; do echo {} > /proc/irq/$i/smp_affinity_list; done", list, facts.cpus.front());
}

Capability check_interrupts(const TuningFacts& facts) {
  const std::string feature = "CPUs without interrupts from disk or network";
  std::set<int> taken;
  std::vector<int> all;
  std::vector<int> on_isolated;
  for (const DeviceInterrupt& interrupt : facts.interrupts) {
    taken.insert(interrupt.cpus.begin(), interrupt.cpus.end());
    all.push_back(interrupt.number);
    const auto isolated = [&](int cpu) { return std::ranges::contains(facts.isolated, cpu); };
    if (std::ranges::any_of(interrupt.cpus, isolated)) on_isolated.push_back(interrupt.number);
  }
  const std::vector<int> free = cpus_without(facts.cpus, taken);
  const std::string here = free.empty() ? "none" : list_of_cpus(free);
  if (!on_isolated.empty())
    return {feature, false, here + "; isolated CPUs receive interrupts", "interrupts on isolated CPUs",
            move_interrupts(facts, on_isolated)};
  if (free.empty() && can_isolate(facts))
    return {feature, false, here, "threads delayed by interrupts", move_interrupts(facts, all)};
  return {feature, true, free.empty() ? too_few_cpus(facts) : here, "", ""};
}

Capability check_irqbalance(const TuningFacts& facts) {
  const std::string feature = "stable interrupt affinity (irqbalance)";
  if (!facts.irqbalance_runs) return {feature, true, "irqbalance is not running", "", ""};
  // irqbalance avoids the CPUs listed in isolcpus= and nohz_full=.
  if (!facts.isolated.empty() || !facts.tickless.empty())
    return {feature, true, "irqbalance is running but avoids isolated CPUs", "", ""};
  if (!can_isolate(facts)) return {feature, true, "irqbalance is running; " + too_few_cpus(facts), "", ""};
  return {feature, false, "irqbalance is running", "interrupts on any CPU",
          "run systemctl disable --now irqbalance, or set IRQBALANCE_BANNED_CPULIST in /etc/default/irqbalance"};
}

Capability check_isolation(const TuningFacts& facts) {
  const std::string feature = "isolated CPUs (isolcpus)";
  if (!facts.isolated.empty()) return {feature, true, list_of_cpus(facts.isolated), "", ""};
  if (!can_isolate(facts)) return {feature, true, too_few_cpus(facts), "", ""};
  return {feature, false, "none", "CPUs shared with other processes",
          fmt::format("boot with isolcpus={0}, start the node with taskset -c {0} and pin = true under [threads]",
                      proposal(facts))};
}

/// Checks that isolated CPUs are free of timer ticks and RCU callbacks. Passes if no CPU is isolated.
Capability check_tickless(const TuningFacts& facts) {
  const std::string feature = "tickless isolated CPUs (nohz_full, rcu_nocbs)";
  if (facts.isolated.empty())
    return {feature, true, can_isolate(facts) ? "no CPU is isolated" : too_few_cpus(facts), "", ""};
  const std::vector<int> ticking =
      cpus_without(facts.isolated, std::set<int>(facts.tickless.begin(), facts.tickless.end()));
  if (ticking.empty()) return {feature, true, list_of_cpus(facts.isolated), "", ""};  // nohz_full= implies rcu_nocbs=
  return {feature, false,
          fmt::format("tick on {}{}", list_of_cpus(ticking), facts.rcu_offloaded ? "" : ", RCU callbacks on every CPU"),
          "a timer tick every 1 to 4 ms",
          fmt::format("boot with nohz_full={0} rcu_nocbs={0}", list_of_cpus(facts.isolated))};
}

Capability check_buffer(const char* feature, const char* sysctl, std::optional<std::int64_t> bytes,
                        const char* remedy) {
  const std::string name = fmt::format("{} (net.ipv4.{})", feature, sysctl);
  if (!bytes) return {name, true, "unknown", "", ""};
  std::string here = fmt::format("up to {} KiB", *bytes >> 10);
  if (*bytes >= min_buffer_bytes) return {name, true, std::move(here), "", ""};
  return {name, false, std::move(here), "lower throughput to distant peers", remedy};
}

/// Reads a sysctl file of the form "min default max", and returns the maximum.
std::optional<std::int64_t> third_number(const std::string& path) {
  std::istringstream words(line_of(path).value_or(""));
  std::int64_t value[3]{};
  if (!(words >> value[0] >> value[1] >> value[2])) return {};
  return value[2];
}

/// Returns true if a process with this name is visible in /proc.
bool runs(std::string_view name) {
  std::error_code error;
  for (fs::directory_iterator each("/proc", error), end; !error && each != end; each.increment(error)) {
    const std::string directory = each->path().string();
    if (directory.find_first_of("0123456789") != std::string_view("/proc/").size()) continue;
    if (line_of(directory + "/comm") == name) return true;
  }
  return false;
}

/// Returns the IRQ numbers of the devices in a class such as /sys/class/net. A virtio device uses its PCI parent's
/// IRQs.
std::set<int> interrupts_below(const char* directory) {
  std::set<int> numbers;
  std::error_code error;
  for (fs::directory_iterator each(directory, error), end; !error && each != end; each.increment(error)) {
    for (const char* place : {"device/msi_irqs", "device/../msi_irqs", "device/device/msi_irqs"}) {
      std::error_code absent;
      for (fs::directory_iterator irq(each->path() / place, absent), last; !absent && irq != last;
           irq.increment(absent))
        numbers.insert(std::atoi(irq->path().filename().c_str()));
    }
  }
  return numbers;
}

bool has_fired(int number) {
  const std::string prefix = fmt::format("{}:", number);
  std::ifstream file("/proc/interrupts");
  for (std::string line; std::getline(file, line);) {
    std::istringstream words(line);
    std::string name;
    words >> name;
    if (name != prefix) continue;
    std::uint64_t sum = 0;
    for (std::uint64_t count = 0; words >> count;) sum += count;
    return sum > 0;
  }
  return false;
}

}  // namespace

std::vector<int> cpus_of_list(std::string_view list) {
  std::vector<int> cpus;
  const char* at = list.data();
  const char* const end = at + list.size();
  const auto number = [&](int& value) {
    const auto [next, error] = std::from_chars(at, end, value);
    at = next;
    return error == std::errc();
  };
  while (at != end) {
    int first = 0;
    if (!number(first)) return {};
    int last = first;
    if (at != end && *at == '-') {
      ++at;
      if (!number(last)) return {};
    }
    for (int cpu = first; cpu <= last; ++cpu) cpus.push_back(cpu);
    if (at == end) break;
    if (*at != ',') return {};
    ++at;
  }
  return cpus;
}

std::string list_of_cpus(const std::vector<int>& cpus) {
  std::string list;
  for (std::size_t i = 0; i < cpus.size();) {
    std::size_t last = i;
    while (last + 1 < cpus.size() && cpus[last + 1] == cpus[last] + 1) ++last;
    list += fmt::format("{}{}", list.empty() ? "" : ",", cpus[i]);
    if (last > i) list += fmt::format("-{}", cpus[last]);
    i = last + 1;
  }
  return list;
}

TuningFacts read_tuning_facts() {
  TuningFacts facts;
  facts.cpus = affinity_cpus();
  facts.isolated = cpus_of_list(line_of("/sys/devices/system/cpu/isolated").value_or(""));
  facts.tickless = cpus_of_list(line_of("/sys/devices/system/cpu/nohz_full").value_or(""));
  facts.rcu_offloaded = line_of("/proc/cmdline").value_or("").find("rcu_nocbs") != std::string::npos;
  facts.irqbalance_runs = runs("irqbalance");
  std::set<int> numbers = interrupts_below("/sys/class/net");
  numbers.merge(interrupts_below("/sys/class/block"));
  for (const int number : numbers) {
    if (!has_fired(number)) continue;
    auto cpus = cpus_of_list(line_of(fmt::format("/proc/irq/{}/effective_affinity_list", number)).value_or(""));
    if (!cpus.empty()) facts.interrupts.push_back({number, std::move(cpus)});
  }
  facts.receive_buffer_bytes = third_number("/proc/sys/net/ipv4/tcp_rmem");
  facts.send_buffer_bytes = third_number("/proc/sys/net/ipv4/tcp_wmem");
  return facts;
}

std::vector<Capability> check_tuning(const TuningFacts& facts) {
  return {check_interrupts(facts),
          check_irqbalance(facts),
          check_isolation(facts),
          check_tickless(facts),
          check_buffer("socket receive buffer", "tcp_rmem", facts.receive_buffer_bytes,
                       "sysctl -w net.ipv4.tcp_rmem='4096 131072 6291456'"),
          check_buffer("socket send buffer", "tcp_wmem", facts.send_buffer_bytes,
                       "sysctl -w net.ipv4.tcp_wmem='4096 16384 4194304'")};
}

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
  const bool parsed = std::sscanf(name.release, "%d.%d", &major, &minor) == 2;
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
