// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A crash marker records which handler an executor is running, so that a crash can be attributed to it. A node keeps
/// its markers in a file that survives a process crash (CrashMarkers). Only the executor's thread and its
/// signal handlers use the fields that are not atomic, except through CrashMarker::running().

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "base/metrics.hpp"
#include "journal/disk/disk.hpp"
#include "journal/format/invocation_id.hpp"

namespace lockstep {

enum class InvocationKind : std::uint32_t {
  request,
  message,  ///< A message or call from another actor.
  timer,
  answered,  ///< The caller's answered() handler, which receives the result of a Context::call().
  failed,    ///< The caller's failed() handler, which runs if the called actor's handler failed.
  query,
  invoked,  ///< A handler that a Transaction runs. A crash marker names only the first handler of a transaction.
  save,     ///< The save of an actor's hosted objects that a record demands. Its message type is 0.
  upgrade,  ///< An actor's upgraded(), unless a Transaction runs it.
};

/// Returns true for a handler that the executor starts by itself. Its `cause_seq` names an unrelated record.
[[nodiscard]] constexpr bool is_scheduled(InvocationKind kind) {
  return kind == InvocationKind::timer || kind == InvocationKind::upgrade;
}

struct InvocationInfo {
  InvocationId id = {};  ///< Zero for a query.
  std::uint64_t key = 0;
  std::uint64_t cause_seq = 0;  ///< See Delivery. In a Crash, it is 0 if a timer was the cause.
  std::uint32_t actor_type = 0;
  std::uint32_t message_type = 0;
  InvocationKind kind = InvocationKind::request;
  std::uint32_t is_starting = 0;  ///< 1 while the constructor or start() of a new actor runs.
};
static_assert(sizeof(InvocationInfo) == 48 && offsetof(InvocationInfo, actor_type) == 32);

struct RunningInvocation {
  std::uint64_t step = 0;  ///< CrashMarker::steps, which identifies the invocation on its executor.
  InvocationInfo invocation;
};

/// The time limit that the watchdog thread enforces on the running code. `reduced_query` is a shorter limit for a query
/// handler that has failed recently (see query_bans.hpp). `paused` is for the rebuild of a hosted object, whose time
/// does not count for the invocation around it.
enum class TimeLimit : std::uint32_t { handler, query, reduced_query, paused };

/// Saves the in-memory crash markers to their file.
class CrashMarkerStore {
 public:
  /// May block on the disk. Thread-safe, and safe in an executor's signal handler.
  virtual void save() = 0;

 protected:
  ~CrashMarkerStore() = default;
};

/// Records the handler that one executor is running. Relaxed ordering suffices: if the watchdog thread reads a stale
/// value and signals a timeout, the signal handler rechecks `steps` and ignores the signal.
struct alignas(128) CrashMarker {
  InvocationInfo invocation;
  std::atomic<std::uint64_t> steps{0};         ///< Incremented before and after user code, so odd while it runs.
  std::atomic<std::uint64_t> overdue_step{0};  ///< Value of `steps` when the watchdog last detected a timeout.
  /// The first batch that the executor has not finished. 0 if no executor uses the marker.
  std::uint64_t next_batch = 0;
  std::atomic<TimeLimit> limit{TimeLimit::handler};
  std::atomic<std::int32_t> thread{0};     ///< Kernel ID of the executor's thread.
  std::atomic<std::int32_t> cpu_clock{0};  ///< The clock of that thread's CPU time.
  std::uint32_t has_crashed = 0;           ///< 1 if the handler call in `invocation` crashed the process.
  /// The object that copies this marker to its file. Null if no copy is needed, because the marker is memory-mapped or
  /// has no file. This field is always null in the file.
  CrashMarkerStore* store = nullptr;
  std::uint64_t zero[4] = {};

  void step() { steps.store(steps.load(std::memory_order_relaxed) + 1, std::memory_order_relaxed); }
  [[nodiscard]] bool is_paused() const { return limit.load(std::memory_order_relaxed) == TimeLimit::paused; }
  /// Returns the invocation that is running, if any. Thread-safe. The executor does not order its stores, so the result
  /// may mix two invocations if one is just starting. Use it only in diagnostics.
  [[nodiscard]] std::optional<RunningInvocation> running() const;
};
static_assert(sizeof(CrashMarker) == 128 && std::atomic<std::uint64_t>::is_always_lock_free);
static_assert(offsetof(CrashMarker, steps) == 48 && offsetof(CrashMarker, next_batch) == 64);
static_assert(offsetof(CrashMarker, has_crashed) == 84 && offsetof(CrashMarker, store) == 88);

/// The file of the markers, which is memory-mapped. It tells the next process what was running when this one was
/// killed, and which batches it had finished. It is never synced and may lag, so it is no evidence that a handler did
/// not run. A file that is invalid or has another version is reset.
///
/// Writing to a mapped page blocks while the file system is stalled, which would stall the executors. Before serving
/// clients, a node therefore moves the markers to ordinary memory, and from then on copies them to the file
/// periodically and on a crash.
///
/// The file also counts the handlers of each shard, so that the next process can balance its executors. Any values are
/// valid there, because no result depends on them.
///
///      0       8         16         24        128                   8320
///     +-------+---------+----------+---------+---------------------+---------------------+
///     | magic | version | executed | zeros   | markers: 64 × 128 B | loads: shards × 8 B |
///     +-------+---------+----------+---------+---------------------+---------------------+
///
/// Single-threaded, except that each executor writes its own marker and the loads of its shards.
class CrashMarkers {
 public:
  static constexpr std::uint32_t executors_limit = 64;
  static constexpr const char* file_name = "crashmarkers";
  static constexpr std::size_t loads_offset = 8320;

  [[nodiscard]] static Result<CrashMarkers> open(Disk& disk, const std::string& directory, std::uint32_t shards);
  /// Returns the load of each shard without changing the file. Returns zeros if it cannot read them.
  [[nodiscard]] static std::vector<std::uint64_t> read_shard_loads(Disk& disk, const std::string& directory,
                                                                   std::uint32_t shards);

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
  /// Returns the number of handlers that each shard has run. The array lives as long as this object.
  [[nodiscard]] std::span<Counter> shard_loads();

  /// Keeps a stalled disk from blocking the executors when they update their crash markers. Replaces the memory-mapped
  /// file with ordinary memory at the same address, so the caller must then call save() periodically. `disk` must
  /// be a real disk, and no executor may be running.
  [[nodiscard]] Result<void> detach(Disk& disk, const std::string& directory);
  /// After detach(), copies the markers to the file. The destructor also does this. May block on the disk. Thread-safe.
  void save() {
    if (store_) store_->save();
  }

 private:
  struct File;
  class Store;
  CrashMarkers(std::shared_ptr<std::byte[]> memory, std::uint32_t shards)
      : memory_(std::move(memory)), shards_(shards) {}
  [[nodiscard]] File& file() const;
  void initialize();

  std::shared_ptr<std::byte[]> memory_;
  std::uint32_t shards_;
  std::vector<InvocationInfo> interrupted_;
  std::shared_ptr<CrashMarkerStore> store_;  // Null until detach().
};

}  // namespace lockstep
