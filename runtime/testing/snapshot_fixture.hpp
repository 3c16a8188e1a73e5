// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <doctest/doctest.h>

#include <map>
#include <string>
#include <vector>

#include "base/testing/results.hpp"
#include "journal/testing/memory_disk.hpp"
#include "runtime/apply/execution.hpp"
#include "runtime/storage/snapshot_agent.hpp"
#include "runtime/testing/workload.hpp"

namespace lockstep::testing {

/// Executors and a SnapshotAgent, polled by the test. The fixture stands in for the sequencer and the journal.
class SnapshotFixture {
 public:
  static inline const std::string directory = "data";

  struct Layout {
    std::uint32_t executors = 1;
    std::size_t pages_per_poll = 64;
    std::uint64_t quota_bytes = 8U << 20U;
    std::uint64_t from = 0;  ///< Index of the snapshot to restore, or 0.
    const Application* application = &workload();
    Genesis genesis = workload_genesis();
    std::vector<Skip> skips = {};
    std::int64_t retry_ns = 1000;
  };

  explicit SnapshotFixture(const Layout& layout, MemoryDisk& disk)
      : disk_(disk),
        layout_(layout),
        execution_(*layout.application, layout_.genesis,
                   {.executors = layout.executors,
                    .buffers = 8,
                    .max_batch_bytes = 64U << 10U,
                    .skips = layout.skips,
                    .capture = {.quota_bytes = layout.quota_bytes,
                                .ring_bytes = 512U << 10U,
                                .pages_per_poll = layout.pages_per_poll,
                                .frames_per_poll = 2 * layout.pages_per_poll},
                    .last_index = layout.from}),
        log_(std::move(*HashLog::open(disk, directory, {}, 0, UINT64_MAX))),
        checkpoints_(execution_.collector(), log_, &execution_.pool().durable()),
        agent_(disk, execution_,
               {.directory = directory,
                .genesis = encode(layout_.genesis),
                .shards = layout_.genesis.shards,
                .newest_index = layout.from,
                .retry_ns = layout.retry_ns}) {
    if (layout.from == 0) return;
    auto reader = must(SnapshotReader::open(disk, directory + "/" + snapshot_name(layout.from)));
    const auto restored = execution_.restore(reader);
    REQUIRE_MESSAGE(restored, restored.error().message);
  }

  Execution& execution() { return execution_; }
  SnapshotAgent& agent() { return agent_; }
  SnapshotControl& control() { return *execution_.snapshots(); }

  void run(const BatchView& batch) {
    while (!pool().can_open(batch.header->index)) poll();
    last_ = *batch.header;
    std::memcpy(pool().payload(last_.index), batch.payload.data(), batch.payload.size());
    pool().header(last_.index) = last_;
    pool().snapshot_wanted(last_.index) =
        is_checkpoint(last_.first_seq, last_.record_count, layout_.genesis.checkpoint_interval) &&
        control().wanted.exchange(false);
    pool().publish_sealed(last_.index);
    pool().publish_durable(last_.index);
    pool().publish_committed(last_.index);
    poll();
  }

  /// Polls every agent once. Returns true if any did work.
  bool poll() {
    now_.steady_ns += 1000;
    int done = checkpoints_.do_work(now_);
    for (std::uint32_t i = 0; i < layout_.executors; ++i) done += execution_.agent(i).do_work(now_);
    done += agent_.do_work(now_);
    if (const auto published = control().published.read(); published != control().stored.read()) {
      const auto bytes = disk_.bytes(directory + "/" + snapshot_name(published));
      files_[published] = {bytes.begin(), bytes.end()};
      control().stored.publish(published);
    }
    return done > 0 || agent_.is_resting(now_.steady_ns);
  }
  void advance(std::int64_t by_ns) { now_.steady_ns += by_ns; }
  void settle() {
    while (poll()) {
    }
  }
  /// Finishes any running snapshot, then requests another.
  void request_snapshot() {
    settle();
    agent_.request_snapshot();
    poll();
    REQUIRE(control().wanted.load());
  }

  /// Returns the checkpoint after the last batch.
  [[nodiscard]] Checkpoint end() { return execution_.end(last_); }
  [[nodiscard]] std::vector<Checkpoint> checkpoints() const { return checkpoints_.recent(); }
  [[nodiscard]] std::int64_t next_due_ns() const {
    std::int64_t earliest = NextDue::nothing_due;
    for (std::uint32_t i = 0; i < layout_.executors; ++i)
      earliest = std::min(earliest, execution_.due(i).time_ns.load());
    return earliest;
  }
  /// Returns the contents of all snapshots taken, by batch index.
  [[nodiscard]] const std::map<std::uint64_t, std::vector<std::byte>>& files() const { return files_; }

 private:
  BatchPool& pool() { return execution_.pool(); }

  MemoryDisk& disk_;
  Layout layout_;
  Execution execution_;
  HashLog log_;
  CheckpointAgent checkpoints_;
  SnapshotAgent agent_;
  Now now_;
  BatchHeader last_;
  std::map<std::uint64_t, std::vector<std::byte>> files_;
};

inline MemoryDisk data_directory() {
  MemoryDisk disk;
  REQUIRE(disk.make_directory(SnapshotFixture::directory));
  REQUIRE(HardStateFile::create(disk, SnapshotFixture::directory, {}));
  return disk;
}

}  // namespace lockstep::testing
