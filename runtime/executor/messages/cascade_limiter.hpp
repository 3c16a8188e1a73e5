// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Finds the cascades that exceed cascade_bytes. A *cascade* is the set of messages that one request or timer causes.
/// Its size is that of all messages that it sends in one batch, so the limit also ends a large cascade that has stopped
/// growing. A cascade that exceeds the limit is a *runaway* for the rest of the batch.
///
/// Most batches measure nothing. Measuring starts once all cascades together have sent a sixteenth of the limit. In
/// each pass (see backlog.hpp), the executors then add up the size of the cascade that sent the most from any one shard
/// in the pass before. A cascade can therefore exceed the limit by a few passes before it is found.
///
/// Results do not depend on the number of executors. No state outlives a batch. Executor thread only.

#include <cstdint>
#include <map>
#include <set>
#include <utility>

#include "runtime/executor/messages/actor_messages.hpp"

namespace lockstep {

class CascadeLimiter {
 public:
  explicit CascadeLimiter(std::uint64_t limit_bytes) : limit_bytes_(limit_bytes) {}

  [[nodiscard]] bool is_measuring() const { return is_measuring_; }
  /// Counts a message that `shard` has sent, and updates this pass's `report`. Requires is_measuring().
  void count(std::uint32_t shard, const CascadeId& cascade, std::uint64_t bytes, PassReport& report);
  /// Takes the combined reports of all executors, and prepares this executor's report of the `next` pass.
  void next_pass(const PassReport& all, PassReport& next) {
    batch_bytes_ += all.sent_bytes;
    if (batch_bytes_ > limit_bytes_ / 16) [[unlikely]]
      measure(all, next);
  }
  void end_batch() {
    batch_bytes_ = 0;
    if (is_measuring_) [[unlikely]]
      forget();
  }

  [[nodiscard]] bool is_runaway(const Envelope& message) const {
    return is_measuring_ && has_run_away(cascade_of(message));
  }
  /// Each shard reports one message of a runaway. Returns the ordinal of that message's invocation. If the shard
  /// has not reported one yet, it chooses `message`, whose invocation will have `next_ordinal`.
  [[nodiscard]] std::uint32_t choose_report(const Envelope& message, std::uint32_t next_ordinal);

 private:
  static constexpr std::uint64_t always_allowed_messages = 16;

  void measure(const PassReport& all, PassReport& next);
  void forget();
  [[nodiscard]] bool has_run_away(const CascadeId& cascade) const;

  std::uint64_t limit_bytes_;
  std::uint64_t batch_bytes_ = 0;
  bool is_measuring_ = false;
  CascadeId measured_;
  std::map<std::pair<CascadeId, std::uint32_t>, std::uint64_t> pass_bytes_;  // By cascade and shard.
  std::map<CascadeId, std::uint64_t> earlier_bytes_;                         // Of the earlier passes.
  std::set<CascadeId> runaways_;
  std::map<std::pair<CascadeId, std::uint32_t>, std::uint32_t> report_ordinals_;  // By cascade and shard.
};

}  // namespace lockstep
