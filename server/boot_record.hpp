// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The file `bootclock` stores a standalone node's cluster time together with a reading of the host's boot clock. If
/// the host has not rebooted, the next start uses this pair to tell real downtime from a jump of the wall clock. The
/// file is memory-mapped and never synced. Deleting it loses no data. May block on the disk. Not thread-safe.

#include <array>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>

#include "base/clock.hpp"
#include "journal/disk/disk.hpp"
#include "journal/format/format.hpp"

namespace lockstep {

class BootRecord {
 public:
  /// Opens the `bootclock` file. If `host` is a simulated clock, or the file or the kernel's boot ID is unavailable,
  /// the object saves nothing and expected_time_ns() returns nullopt.
  BootRecord(Disk& disk, const std::string& directory, Clock& host);

  /// Returns the saved cluster time plus the time that has passed since, or nullopt if the host has rebooted.
  [[nodiscard]] std::optional<std::int64_t> expected_time_ns() const;
  void save(std::int64_t cluster_time_ns);

 private:
  struct Header {
    std::uint64_t file_magic = magic("LKSTBOOT");
    std::uint32_t version = 1;
    std::array<char, 36> boot_id = {};

    bool operator==(const Header&) const = default;
  };
  struct File {
    Header header;
    std::int64_t boot_ns;
    std::int64_t cluster_time_ns;
  };
  static_assert(sizeof(File) == 64 && sizeof(Header) == 48);

  Clock& host_;
  Header header_;
  std::shared_ptr<std::byte[]> memory_;
};

}  // namespace lockstep
