// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Appends the periodic state hashes (checkpoints) to the hash log file and keeps the latest ones for comparison
/// between nodes. Single-threaded, except that recent(), find() and save() are thread-safe.

#include <atomic>
#include <deque>
#include <functional>
#include <mutex>
#include <optional>
#include <utility>
#include <vector>

#include "journal/format/hash_log.hpp"
#include "journal/format/snapshot_format.hpp"
#include "runtime/core/agent.hpp"
#include "runtime/core/batch_pool.hpp"
#include "runtime/core/checkpoint.hpp"

namespace lockstep {

/// Converts a checkpoint to a hash log entry. `durable` means that its batch is durable in the local journal.
[[nodiscard]] HashEntry hash_entry(const Checkpoint& checkpoint, HashKind kind, bool durable);
[[nodiscard]] Checkpoint checkpoint_of(const HashEntry& entry);
/// Returns the checkpoint at which a snapshot was taken.
[[nodiscard]] Checkpoint checkpoint_of(const SnapshotHeader& header);

class CheckpointAgent final : public Agent {
 public:
  /// Number of recent checkpoints kept in memory.
  static constexpr std::size_t kept = 1024;

  /// Creates an agent that appends the checkpoints from `collector` to `log`. Each entry notes whether its batch is
  /// synced to the local journal, which can lag behind execution when other members form the quorum. `durable` is the
  /// last synced batch; if it is null, no batch counts as synced.
  CheckpointAgent(CheckpointCollector& collector, HashLog& log, const SharedCursor* durable)
      : collector_(collector), log_(log), durable_(durable) {}

  int do_work(const Now& now) override;
  [[nodiscard]] bool may_have_work() const override { return false; }  // See Sequencer::may_have_work().

  /// Sets a callback that runs on the agent's thread for each checkpoint. Call before do_work().
  using Listener = std::function<void(const Checkpoint&, bool is_served)>;
  void set_listener(Listener listener) { listener_ = std::move(listener); }
  /// Sets the source of hash_entry_served. `served` must change only on the agent's thread.
  void watch(const ServedBatches& served) { served_ = &served; }
  /// Returns true if this member has answered clients after the newest checkpoint, and up to `batch`.
  [[nodiscard]] bool is_served(std::uint64_t batch) const;

  /// If `is_deferred`, do_work() leaves the hash log to another thread, which must call save() periodically. It does
  /// not wake that thread, because the system calls would delay a request.
  void defer_writes(bool is_deferred) { defers_writes_ = is_deferred; }
  /// The last call of save() must use `fail`, so that log_failed() shows whether entries are missing.
  enum class OnFullDisk : std::uint8_t { fail, keep_pending };
  /// Appends the pending checkpoints to the hash log. May block on the disk.
  void save(OnFullDisk on_full_disk = OnFullDisk::fail);
  /// Adds a checkpoint to recent(), for example one computed during recovery.
  void remember(const Checkpoint& checkpoint);

  /// Returns true after a failed append. Nothing may then be appended to the hash log. Thread-safe.
  [[nodiscard]] bool log_failed() const { return log_failed_.load(std::memory_order_relaxed); }

  [[nodiscard]] std::vector<Checkpoint> recent() const;
  /// Returns the checkpoint after `batch`, if it is in recent().
  [[nodiscard]] std::optional<Checkpoint> find(std::uint64_t batch) const;

 private:
  int take_checkpoints();
  void append(const Checkpoint& checkpoint, bool was_served);

  CheckpointCollector& collector_;
  HashLog& log_;
  const SharedCursor* durable_;  // Last batch synced to the local journal; may be null.
  const ServedBatches* served_ = nullptr;
  Listener listener_;
  bool defers_writes_ = false;
  std::mutex log_mutex_;                 // Guards log_.
  std::atomic<bool> log_failed_{false};  // Relaxed: it publishes no data.
  mutable std::mutex mutex_;             // Guards the fields below.
  std::deque<Checkpoint> recent_;
  std::vector<HashEntry> unsaved_;
};

}  // namespace lockstep
