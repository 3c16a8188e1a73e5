// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Host checks for `lockstep doctor`: kernel, limits, memory, CPUs, network, disk and tuning. Read-only and
/// thread-safe.

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "runtime/io/io_caps.hpp"

namespace lockstep::io {

// Tuning checks for `lockstep doctor`: interrupts, irqbalance, isolated and tickless CPUs, and socket buffers. Reading
// and evaluation are separate so that tests can describe any host. Read-only and thread-safe.

/// A device interrupt and its CPU affinity.
struct DeviceInterrupt {
  int number = 0;  ///< IRQ number, as in /proc/irq/NUMBER.
  std::vector<int> cpus;
};

struct TuningFacts {
  std::vector<int> cpus;      ///< CPUs that this process may run on.
  std::vector<int> isolated;  ///< CPUs listed in the isolcpus= boot parameter.
  std::vector<int> tickless;  ///< CPUs listed in the nohz_full= boot parameter.
  bool rcu_offloaded = false;
  bool irqbalance_runs = false;
  std::vector<DeviceInterrupt> interrupts;           ///< Disk and network interrupts that have fired.
  std::optional<std::int64_t> receive_buffer_bytes;  ///< Maximum in net.ipv4.tcp_rmem.
  std::optional<std::int64_t> send_buffer_bytes;     ///< Maximum in net.ipv4.tcp_wmem.
};

[[nodiscard]] TuningFacts read_tuning_facts();
[[nodiscard]] std::vector<Capability> check_tuning(const TuningFacts& facts);

/// Parses "0-2,5" into 0, 1, 2, 5. Returns an empty list for invalid input.
[[nodiscard]] std::vector<int> cpus_of_list(std::string_view list);
/// Formats 0, 1, 2, 5 as "0-2,5".
[[nodiscard]] std::string list_of_cpus(const std::vector<int>& cpus);

/// Runs all host checks. The disk checks use `data_directory` (default: ".") or its nearest existing parent.
[[nodiscard]] std::vector<Capability> probe_host(const std::string& data_directory);

}  // namespace lockstep::io
