// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/doctor/host_tuning.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <charconv>
#include <filesystem>
#include <fstream>
#include <set>
#include <sstream>

#include "base/cpu.hpp"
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
    const auto isolated = [&](int cpu) { return std::ranges::find(facts.isolated, cpu) != facts.isolated.end(); };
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

}  // namespace lockstep::io
