// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Counts the crashes caused by each handler call (invocation). Recovery replays the journal, so an invocation that
/// crashes would crash every restart. After `crashes_before_halt` crashes, the node halts before the batch of that
/// invocation.
///
/// Each executor records its running invocation in a CrashMarker. The markers are in a memory-mapped file in the data
/// directory. The file survives a process crash but may be stale after a power failure. A file that is invalid or has
/// another version is reset.
///
/// Writing to a mapped page blocks while the file system is stalled, which would stall the executors. Before serving
/// clients, a node therefore moves the markers to ordinary memory, and from then on copies them to the file
/// periodically and on a crash. The `lags` field is 1 if the file may be behind the executors.
///
///      0       8         12     16         24                   3712       3840
///     +-------+---------+------+----------+--------------------+----------+----------+--
///     | magic | version | lags | executed | crashes: 64 × 56 B | marker 0 | marker 1 | ... 64
///     +-------+---------+------+----------+--------------------+----------+----------+--
///
/// Single-threaded, except that each executor writes its own marker.

#include <memory>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"
#include "runtime/executor/crash_marker.hpp"

namespace lockstep {

class CrashMarkers {
 public:
  static constexpr std::uint32_t executors_limit = 64;
  static constexpr std::uint64_t crashes_before_halt = 2;
  static constexpr const char* file_name = "crashmarkers";

  struct Crashes {
    InvocationInfo invocation = {};
    std::uint64_t count = 0;
  };

  /// Opens and memory-maps the marker file. If the file shows that a handler call crashed the previous process, adds
  /// one to that call's crash count.
  [[nodiscard]] static Result<CrashMarkers> open(Disk& disk, const std::string& directory);
  /// Like open(), but works on an in-memory copy and never modifies the file.
  [[nodiscard]] static Result<CrashMarkers> inspect(Disk& disk, const std::string& directory);

  /// Returns the earliest invocation that has crashed the node repeatedly and is not in `skipped` (sorted), if any.
  [[nodiscard]] std::optional<Crashes> poison(std::span<const InvocationId> skipped = {}) const;
  /// Clears the crash counts up to `last_batch`, after those batches have executed successfully.
  void forget(std::uint64_t last_batch = UINT64_MAX);

  /// Returns the invocations that were running when the previous process was ended from outside, as by SIGKILL.
  [[nodiscard]] std::span<const InvocationInfo> interrupted() const { return interrupted_; }
  /// Returns the last batch that an earlier process completed on all its executors.
  [[nodiscard]] std::uint64_t executed_batch() const;
  /// Caps executed_batch() at `last_batch`, the end of the journal. Any higher indexes will be reused for new batches,
  /// which must not count as already executed.
  void truncate(std::uint64_t last_batch);

  /// Returns the array in which each executor records what it is running. The array has executors_limit entries and
  /// lives as long as this object.
  [[nodiscard]] CrashMarker* slots();

  /// Keeps a stalled disk from blocking the executors when they update their crash markers. Replaces the memory-mapped
  /// file with ordinary memory at the same address, so the caller must then call save() periodically. `executes` is
  /// false if the node will run only queries. `disk` must be a real disk, and no executor may be running.
  [[nodiscard]] Result<void> detach(Disk& disk, const std::string& directory, bool executes);
  /// After detach(), copies the markers to the file. The destructor also does this. May block on the disk. Thread-safe.
  void save() {
    if (store_) store_->save();
  }
  /// Call at startup. After detach(), the file is saved only periodically, so a killed process may have executed more
  /// batches than the file shows. In that case, this function assumes that all batches up to `committed_batch` were
  /// executed, because clients may have received their replies.
  void assume_executed(std::uint64_t committed_batch);

 private:
  struct File;
  class Store;
  explicit CrashMarkers(std::shared_ptr<std::byte[]> memory) : memory_(std::move(memory)) {}
  [[nodiscard]] File& file() const;
  void initialize();
  void count_crash(const InvocationInfo& invocation);

  std::shared_ptr<std::byte[]> memory_;
  std::vector<InvocationInfo> interrupted_;
  std::shared_ptr<CrashMarkerStore> store_;  // Null until detach().
};

}  // namespace lockstep
