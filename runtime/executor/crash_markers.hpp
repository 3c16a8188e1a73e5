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
/// A store to a mapped page blocks while the file system is stalled. A node therefore moves the markers to ordinary
/// memory before it serves clients, and saves them periodically and on a crash. The file's `lags` field is 1 if the
/// executors may have run more batches than the file records.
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

  /// Maps the file and counts one crash for each invocation that ended the previous process.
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
  /// Lowers executed_batch() to `last_batch`, the end of the journal, because new batches will reuse higher indexes.
  void truncate(std::uint64_t last_batch);

  /// Returns an array of executors_limit markers, valid for the lifetime of this object.
  [[nodiscard]] CrashMarker* slots();

  /// Replaces the file mapping with ordinary memory at the same address, so that a write to a marker cannot block on
  /// the disk. The caller must then call save() periodically. Pass false for `executes` if only queries will run.
  /// `disk` must be a real disk, and no executor may be running.
  [[nodiscard]] Result<void> detach(Disk& disk, const std::string& directory, bool executes);
  /// After detach(), copies the markers to the file. The destructor also does this. May block on the disk. Thread-safe.
  void save() {
    if (store_) store_->save();
  }
  /// Call at startup. If the previous process was killed after detach(), the file may understate how far it executed.
  /// In that case, raises executed_batch() to `committed_batch`, because any committed request may have been answered.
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
