// SPDX-License-Identifier: Apache-2.0
#include "server/boot_record.hpp"

#include <cstring>
#include <fstream>

#include "runtime/sequencer/cluster_clock.hpp"

namespace lockstep {

BootRecord::BootRecord(Disk& disk, const std::string& directory, Clock& host) : host_(host) {
  if (dynamic_cast<SystemClock*>(&host) == nullptr) return;
  if (std::ifstream("/proc/sys/kernel/random/boot_id").read(header_.boot_id.data(), sizeof header_.boot_id))
    memory_ = disk.map_shared(directory + "/bootclock", sizeof(File)).value_or(nullptr);
}

std::optional<std::int64_t> BootRecord::expected_time_ns() const {
  if (!memory_) return std::nullopt;
  File saved{};
  std::memcpy(&saved, memory_.get(), sizeof saved);
  const std::int64_t now_ns = host_.boot_ns();
  if (saved.header != header_ || saved.boot_ns < 0 || saved.boot_ns > now_ns) return std::nullopt;
  const std::int64_t passed_ns = now_ns - saved.boot_ns;
  if (saved.cluster_time_ns < 0 || saved.cluster_time_ns > ClusterClock::max_time_ns - passed_ns) return std::nullopt;
  return saved.cluster_time_ns + passed_ns;
}

void BootRecord::save(std::int64_t cluster_time_ns) {
  const File next{header_, host_.boot_ns(), cluster_time_ns};
  if (memory_) std::memcpy(memory_.get(), &next, sizeof next);
}

}  // namespace lockstep
