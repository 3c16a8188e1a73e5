// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Appends sealed batches to the journal and advances the commit cursor according to the Durability setting. After a
/// failed write or sync, it permanently stops committing and failure() returns the cause.
///
/// Runs on the thread that owns the journal's Disk. failed() is thread-safe.

#include <atomic>
#include <cstdint>

#include "journal/write/writer.hpp"
#include "runtime/core/agent.hpp"
#include "runtime/core/batch_pool.hpp"
#include "runtime/core/durability.hpp"
#include "runtime/core/snapshot_control.hpp"

namespace lockstep {

class JournalAgent final : public Agent {
 public:
  /// `pool` and `writer` must start at the same batch index, and both must outlive the agent.
  JournalAgent(JournalWriter& writer, BatchPool& pool, Durability durability, SnapshotControl* snapshots = nullptr)
      : writer_(writer),
        pool_(pool),
        durability_(durability),
        snapshots_(snapshots),
        appended_(writer.appended_index()) {}

  [[nodiscard]] std::string_view name() const override { return "journal"; }
  int do_work(const Now& now) override;
  [[nodiscard]] std::int64_t deadline_ns() const override { return writer_.deadline_ns(); }

  /// Returns true while the disk has no space for the next segment.
  [[nodiscard]] bool lacks_space() const { return lacks_space_.load(std::memory_order_relaxed); }
  [[nodiscard]] bool failed() const { return failed_.load(std::memory_order_acquire); }
  /// Returns the error that stopped the journal. Call only after failed() has returned true.
  [[nodiscard]] const Error& failure() const { return *writer_.failure(); }

 private:
  int publish();
  void watch_space();
  int store_snapshots();
  int force_snapshot();

  JournalWriter& writer_;
  BatchPool& pool_;
  Durability durability_;
  SnapshotControl* snapshots_;
  std::uint64_t stored_ = 0;  // Index of the last snapshot passed to the writer.
  std::uint64_t appended_;
  std::atomic<bool> lacks_space_{false};  // Relaxed: used only for status reporting.
  std::atomic<bool> failed_{false};       // Release in do_work(), acquire in failed(); publishes the writer's error.
};

}  // namespace lockstep
