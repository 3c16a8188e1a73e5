// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Lists the stuck calls of one executor's actors (actors/src/messages/calls.hpp), for the admin port. Thread-safe. The
/// executor takes the lock only when a call becomes stuck, is retried or ends.

#include <cstddef>
#include <map>
#include <mutex>
#include <optional>
#include <utility>
#include <vector>

#include "actors/src/messages/calls.hpp"

namespace lockstep {

struct StuckCall {
  Address actor;
  TimerId id = TimerId::none;
  CallRecord record;
};

class StuckCalls {
 public:
  void put(const StuckCall& call) {
    const std::lock_guard lock(mutex_);
    calls_[{call.actor, call.id}] = call;
  }
  void erase(const Address& actor, TimerId id) {
    const std::lock_guard lock(mutex_);
    calls_.erase({actor, id});
  }

  [[nodiscard]] std::size_t size() const {
    const std::lock_guard lock(mutex_);
    return calls_.size();
  }
  [[nodiscard]] std::optional<StuckCall> find(const Address& actor, TimerId id) const {
    const std::lock_guard lock(mutex_);
    const auto found = calls_.find({actor, id});
    return found == calls_.end() ? std::nullopt : std::optional(found->second);
  }
  /// Returns the first `limit` calls, in the order of their actors.
  [[nodiscard]] std::vector<StuckCall> list(std::size_t limit) const {
    const std::lock_guard lock(mutex_);
    std::vector<StuckCall> first;
    for (auto each = calls_.begin(); each != calls_.end() && first.size() != limit; ++each)
      first.push_back(each->second);
    return first;
  }

 private:
  mutable std::mutex mutex_;
  std::map<std::pair<Address, TimerId>, StuckCall> calls_;
};

}  // namespace lockstep
