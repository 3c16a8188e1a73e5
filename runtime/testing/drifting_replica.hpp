// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Steps the production executors in a seeded random order, so that some run several batches ahead of others. Each
/// shard has a random executor. Records the digests and the saved tables of every shard after every batch, and all
/// frames for clients.

#include <doctest/doctest.h>

#include <algorithm>
#include <bit>
#include <cstdint>
#include <map>
#include <memory>
#include <random>
#include <string>
#include <string_view>
#include <vector>

#include "runtime/core/placement.hpp"
#include "runtime/executor/executor.hpp"
#include "runtime/executor/snapshots/snapshot_capture.hpp"
#include "runtime/executor/snapshots/snapshot_load.hpp"
#include "test_kit/memory_journal.hpp"

namespace lockstep::testing {

class DriftingReplica final : private LogSink {
 public:
  struct Options {
    std::uint32_t executors = 1;
    std::uint64_t seed = 1;
    RouteFilter own_routes = {};
  };
  struct Frame {
    std::size_t batch = 0;  ///< The position in the journal of the batch that sent the frame.
    RouteId route = RouteId::none;
    std::uint64_t request = 0;
    Outcome outcome = Outcome::reply;
    std::uint32_t detail = 0;
    std::uint16_t replies = 0;
    std::uint64_t payload_hash = 0;
    friend auto operator<=>(const Frame&, const Frame&) = default;
  };
  struct ShardState {
    Digest state;
    Digest effects;
    std::uint64_t tables_hash = 0;
    std::uint64_t tables_bytes = 0;
    friend bool operator==(const ShardState&, const ShardState&) = default;
  };

  DriftingReplica(const Application& application, const MemoryJournal& journal, const Options& options)
      : journal_(journal),
        random_(options.seed),
        placement_(options.executors),
        store_(options.executors, max_lead),
        rings_(options.executors, 1024, journal.genesis().message_bytes),
        replies_(std::bit_ceil(4 * journal.genesis().message_bytes)),
        next_(options.executors) {
    for (std::uint32_t shard = 0; shard < journal.genesis().shards; ++shard)
      placement_.assign(shard, static_cast<std::uint32_t>(random_() % options.executors));
    for (std::uint32_t index = 0; index < options.executors; ++index) {
      executors_.push_back(std::make_unique<Executor>(Executor::Options{.application = &application,
                                                                        .genesis = journal.genesis(),
                                                                        .index = index,
                                                                        .placement = &placement_,
                                                                        .reply_store = &store_,
                                                                        .message_rings = &rings_,
                                                                        .replies = {&replies_},
                                                                        .own_routes = options.own_routes}));
      executors_.back()->host().log_to(this);
    }
  }

  /// Continues from the current state of `source`, in the way that a snapshot is loaded.
  void restore(DriftingReplica& source) {
    for (std::uint32_t number = 0; number < journal_.genesis().shards; ++number) {
      Shard& shard = source.owner_of(number).host().actors().shard(number);
      const SavedTables tables = source.tables_of(number);
      for (const auto& executor : executors_)
        REQUIRE(restore_tables(*executor, number, TablesView::of(tables.image).value(), shard.effects));
      for (std::uint32_t i = 0; i < shard.memory.arena_count(); ++i) {
        const std::span<const std::byte> image = shard.memory.image(i);
        GrowingBuffer buffer(image.size());
        std::ranges::copy(image, buffer.bytes().begin());
        REQUIRE(
            restore_actor(owner_of(number).host(), number, shard.memory.owner_of(i), image.size(), std::move(buffer)));
      }
    }
    std::ranges::fill(next_, source.next_[0]);
    const BatchHeader& last = *journal_.batch(next_[0] - 1).header;
    for (const auto& executor : executors_)
      executor->resume({last.index, last.first_seq - 1 + last.record_count, last.last_time_ns, {}});
  }

  /// Runs the batches before position `end`.
  void run_until(std::size_t end) {
    while (std::ranges::min(next_) < end) {
      const std::size_t index = random_() % executors_.size();
      const std::size_t limit = std::min(end, std::ranges::min(next_) + max_lead);
      while (next_[index] < limit && step(index) && random_() % 8 != 0) continue;
    }
    std::ranges::sort(frames_);
  }
  void run() { run_until(journal_.size()); }

  [[nodiscard]] Executor& owner_of(std::uint32_t shard) { return *executors_[placement_.executor_of(shard)]; }
  [[nodiscard]] SavedTables tables_of(std::uint32_t shard) { return save_tables(owner_of(shard))[shard]; }
  /// Returns the state of each shard, by the position of the batch.
  [[nodiscard]] const std::map<std::size_t, std::vector<ShardState>>& states() const { return states_; }
  /// Returns the frames in sorted order.
  [[nodiscard]] const std::vector<Frame>& frames() const { return frames_; }
  /// Returns how often the handlers logged each label (see Replier).
  [[nodiscard]] const std::map<std::uint64_t, int>& runs() const { return runs_; }
  /// Returns how often an executor was blocked while another had not finished the previous batch.
  [[nodiscard]] std::uint64_t waits() const { return waits_; }

  /// Returns the position of the first batch after which a shard differs from `other`, or 0.
  [[nodiscard]] std::size_t first_difference_from(const DriftingReplica& other) const {
    for (const auto& [batch, shards] : states_)
      if (shards != other.states_.at(batch)) return batch;
    return 0;
  }

 private:
  static constexpr std::uint32_t max_lead = 4;

  void write(std::string_view line) override {
    if (const std::size_t at = line.find("label "); at != std::string_view::npos)
      ++runs_[std::stoull(std::string(line.substr(at + 6)))];
  }

  /// Returns true if the executor has finished a batch.
  bool step(std::size_t index) {
    Executor& executor = *executors_[index];
    const std::size_t batch = next_[index];
    const bool is_done = executor.step(journal_.batch(batch));
    if (!is_done && replies_.peek().empty() && batch > std::ranges::min(next_)) ++waits_;
    for (auto bytes = replies_.peek(); !bytes.empty(); replies_.release(), bytes = replies_.peek()) {
      const auto& frame = frame_at<ReplyFrame>(bytes);
      frames_.push_back({batch, frame.route, frame.request, frame.outcome, frame.detail, frame.replies,
                         xxh3_64(bytes.subspan(sizeof frame, frame.length))});
    }
    replies_.flush();
    if (!is_done) return false;
    std::vector<ShardDigests> digests(journal_.genesis().shards);
    executor.digest_shards(digests);
    const std::vector<SavedTables> tables = save_tables(executor);
    states_[batch].resize(digests.size());
    for (const std::uint32_t shard : executor.host().actors().owned()) {
      const std::vector<std::byte>& image = tables[shard].image;
      states_[batch][shard] = {digests[shard].state, digests[shard].effects, xxh3_64(image), image.size()};
      // A snapshot is verified with this equation.
      REQUIRE(digests[shard].state.low ==
              executor.host().actors().shard(shard).memory.digest().low + tables[shard].digest);
    }
    ++next_[index];
    return true;
  }

  const MemoryJournal& journal_;
  std::mt19937_64 random_;
  Placement placement_;
  SharedReplyStore store_;
  MessageRings rings_;
  ByteRing replies_;
  std::vector<std::unique_ptr<Executor>> executors_;
  std::vector<std::size_t> next_;  // The position of each executor's next batch.
  std::map<std::size_t, std::vector<ShardState>> states_;
  std::vector<Frame> frames_;
  std::map<std::uint64_t, int> runs_;
  std::uint64_t waits_ = 0;
};

/// Checks that the shards pass through the same states as in `reference`, which has run the whole journal, if they are
/// restored after every `interval` batches. Each restore changes the number of executors.
inline void check_restores(const Application& application, const MemoryJournal& journal,
                           const DriftingReplica& reference, std::size_t interval = 1) {
  std::unique_ptr<DriftingReplica> previous;
  for (std::size_t batch = 0, count = 0; batch < journal.size(); batch += interval, ++count) {
    auto replica = std::make_unique<DriftingReplica>(
        application, journal,
        DriftingReplica::Options{.executors = 1 + static_cast<std::uint32_t>(count % 4), .seed = batch});
    if (previous) replica->restore(*previous);
    replica->run_until(std::min(batch + interval, journal.size()));
    REQUIRE(replica->first_difference_from(reference) == 0);
    previous = std::move(replica);
  }
}

}  // namespace lockstep::testing
