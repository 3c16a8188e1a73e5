// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Detects poison messages. Recovery replays the journal, so a message that crashes its handler would crash every
/// restart. Crashes are therefore counted per sequence number. After `crashes_before_halt` crashes, the node halts
/// before that message.
///
/// The markers are in a memory-mapped file in the data directory. The file survives a process crash but may be stale
/// after a power failure. An invalid file is reset.
///
///      0       8         12     16                  128        256
///     +-------+---------+------+-------------------+----------+----------+--
///     | magic | version | zero | crashes: 7 × 16 B | marker 0 | marker 1 | ... 64
///     +-------+---------+------+-------------------+----------+----------+--
///
/// Single-threaded, except that each executor writes its own marker.

#include <memory>
#include <optional>
#include <span>
#include <string>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"
#include "runtime/executor/crash_marker.hpp"

namespace lockstep {

class CrashMarkers {
 public:
  static constexpr std::uint32_t executors_limit = 64;
  static constexpr std::uint64_t crashes_before_halt = 2;
  static constexpr const char* file_name = "breadcrumbs";

  struct Crashes {
    std::uint64_t seq = 0;
    std::uint64_t count = 0;
  };

  /// Maps the file and counts one crash for each message that was running when the previous process died.
  [[nodiscard]] static Result<CrashMarkers> open(Disk& disk, const std::string& directory);
  /// Like open(), but works on an in-memory copy and never modifies the file.
  [[nodiscard]] static Result<CrashMarkers> inspect(Disk& disk, const std::string& directory);

  /// Returns the earliest message that has crashed the node repeatedly and is not in `skipped` (sorted), if any.
  [[nodiscard]] std::optional<Crashes> poison(std::span<const std::uint64_t> skipped = {}) const;
  /// Clears the crash counts up to `last_seq`, after those records have executed successfully.
  void forget(std::uint64_t last_seq = UINT64_MAX);

  /// Returns an array of executors_limit markers, valid for the lifetime of this object.
  [[nodiscard]] CrashMarker* slots();

 private:
  struct File;
  explicit CrashMarkers(std::shared_ptr<std::byte[]> memory) : memory_(std::move(memory)) {}
  [[nodiscard]] File& file() const;
  void initialize();
  void count_crashes();

  std::shared_ptr<std::byte[]> memory_;
};

}  // namespace lockstep
