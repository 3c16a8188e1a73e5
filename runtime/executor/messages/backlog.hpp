// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Applies backpressure to the shards of one executor, so that actor messages are not sent faster than they are
/// handled.
///
/// A batch runs in *rounds*, each of which delivers the messages sent in the round before. A round consists of one or
/// more *passes*, and executors exchange messages after each pass. Once a shard has sent shard_send_bytes in a pass,
/// its remaining timers, requests and messages wait here for another pass. Work caused by the oldest record runs first,
/// except that messages from one actor to another keep their order.
///
/// Backpressure cannot bound a cascade that does not end. CascadeLimiter finds those.
///
/// Results do not depend on the number of executors. No state outlives a batch. Executor thread only.

#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <utility>
#include <variant>
#include <vector>

#include "journal/format/batch.hpp"
#include "lockstep/limits.hpp"
#include "runtime/executor/indexes/timer_index.hpp"
#include "runtime/executor/messages/actor_messages.hpp"
#include "runtime/executor/messages/cascade_limiter.hpp"

namespace lockstep {

class Backlog {
 public:
  struct Message {
    std::vector<std::byte> frame;
    std::int64_t stamp_ns = 0;

    [[nodiscard]] const Envelope& envelope() const { return *reinterpret_cast<const Envelope*>(frame.data()); }
  };
  using Work = std::variant<TimerIndex::Entry, RecordView, Message>;

  explicit Backlog(const Limits& limits) : limits_(limits), usage_(limits.shards) {}

  /// Counts a message that `shard` sent, and pauses the shard if it has reached its send limit.
  void note_sent(std::uint32_t shard, const Delivery& cause, std::size_t bytes, bool is_failure) {
    report_.sent_bytes += bytes;
    if (cascades_.is_measuring()) [[unlikely]]
      cascades_.count(shard, {cause.cause_seq, cause.request}, bytes, report_);
    // Failure reports do not count towards the send limit. The executor ends a runaway cascade by failing its messages.
    // If those failures paused the shard, a part of the cascade would survive into the next batch and grow again.
    charge(shard, cause.cause_seq, is_failure ? 0 : bytes);
  }
  /// Counts `bytes` towards the send limit of `shard`.
  void charge(std::uint32_t shard, std::uint64_t cause_seq, std::size_t bytes) {
    Usage& usage = usage_[shard];
    if (usage.pass != pass_) usage = {.pass = pass_};
    usage.sent_bytes += bytes;
    report_.out_of_order |= cause_seq < std::exchange(usage.cause_seq, cause_seq);
    if (usage.sent_bytes >= limits_.shard_send_bytes) [[unlikely]]
      pause(shard);
  }
  /// Returns true if new work for `shard` must be added to the backlog instead of running now.
  [[nodiscard]] bool must_wait(std::uint32_t shard) const { return !queues_.empty() && is_paused(shard); }
  [[nodiscard]] CascadeLimiter& cascades() { return cascades_; }
  [[nodiscard]] bool empty() const { return queues_.empty(); }

  /// Returns true if this pass began a round, and has neither sent nor queued anything. It then needs no next_pass().
  [[nodiscard]] bool is_pass_unused() const { return is_first_pass_ && !report_.has_sent() && queues_.empty(); }

  /// Queues a due timer or a client request that must wait because its shard is paused (see must_wait()).
  void add(std::uint32_t shard, std::uint64_t seq, Work work);
  /// Queues a copy of an actor message that cannot run yet because its target shard is paused.
  void add_message(const Envelope& message, std::int64_t stamp_ns);
  /// Removes and returns the next item that may run in this pass (before the executors next exchange messages). Call
  /// only after every timer, request and message that arrived for this pass has either run or been added to the
  /// backlog.
  [[nodiscard]] std::optional<Work> take();

  /// Returns the summary of this pass, such as whether any message was sent, which the executors exchange when the pass
  /// ends. It is complete once take() has returned nullopt.
  [[nodiscard]] const PassReport& report() const { return report_; }
  /// Call after each exchange of messages between the executors, to start the next pass. `all` combines the report() of
  /// every executor.
  void next_pass(const PassReport& all);

  /// Ends the batch and clears the backlog. Passes each undelivered message to keep(message), in delivery order,
  /// so that the caller can save it for the next batch.
  template <class Keep>
  void end_batch(Keep&& keep) {
    for (const auto& [shard, queue] : queues_)
      for (const auto& entry : queue.this_round) keep(std::get<Message>(entry.second).envelope());
    if (!queues_.empty()) queues_.clear();
    cascades_.end_batch();
  }

 private:
  struct Usage {
    std::uint64_t pass = 0;
    std::uint64_t sent_bytes = 0;
    /// Sequence number of the journal record that caused the shard's latest message. Used to detect messages that are
    /// sent out of journal order.
    std::uint64_t cause_seq = 0;
  };
  struct Rank {
    std::uint64_t seq = 0;
    /// True for a timer or client request. These sort after the actor messages that have the same `seq`.
    bool starts_cascade = false;
    std::uint64_t arrival = 0;
    friend auto operator<=>(const Rank&, const Rank&) = default;
  };
  struct Queue {
    /// Timers, requests and messages that must still run in the current round of message delivery. The round ends when
    /// this map is empty in every shard.
    std::map<Rank, Work> this_round;
    /// Messages that were sent during the current round, and so belong to the next one. They need not run before the
    /// current round ends.
    std::map<Rank, Work> next_round;
    /// Sort key of the newest queued message for each (sender, target). The pair's next message gets a higher key, so
    /// that messages from one actor to another stay in order.
    std::map<std::pair<Address, Address>, Rank> last_ranks;
    std::uint64_t advanced_pass = 0;  ///< The last pass (message exchange) that ran work from `this_round`.
    /// True if the previous pass ran nothing from `this_round`. Older work in `next_round` can normally run first.
    /// While this flag is set, `this_round` has priority instead, so that the round eventually ends.
    bool is_starved = false;
  };

  void pause(std::uint32_t shard);
  [[nodiscard]] bool is_paused(std::uint32_t shard) const;
  [[nodiscard]] bool may_send(std::uint32_t shard) const;
  [[nodiscard]] Work pop(Queue& queue) const;

  Limits limits_;
  std::vector<Usage> usage_;               // Indexed by shard.
  std::map<std::uint32_t, Queue> queues_;  // One per shard that has waiting work or has reached its send limit.
  // take() skips the shards below this number, because they can run nothing more in the current pass.
  std::uint32_t next_shard_ = 0;
  std::uint64_t pass_ = 1;
  bool is_first_pass_ = true;
  std::uint64_t arrivals_ = 0;
  PassReport report_;
  CascadeLimiter cascades_{limits_.cascade_bytes};
};

}  // namespace lockstep
