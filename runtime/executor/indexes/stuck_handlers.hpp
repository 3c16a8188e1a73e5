// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Lists the handlers of one executor that have failed and must still succeed, for the admin port. Each belongs to a
/// stuck call (actors/src/messages/calls.hpp), to a stuck timer (lockstep/detail/timers.hpp) or to an actor whose
/// upgraded() has failed. Thread-safe. The executor takes the lock only when such a handler fails or ends.

#include <array>
#include <cstddef>
#include <cstdint>
#include <map>
#include <mutex>
#include <optional>
#include <utility>
#include <vector>

#include "actors/src/messages/calls.hpp"
#include "base/metrics.hpp"

namespace lockstep {

struct StuckHandler {
  enum class Kind : std::uint8_t { call, timer, upgrade };

  Address actor;
  TimerId id = TimerId::none;  ///< `none` for upgraded().
  Kind kind = Kind::call;
  std::uint32_t message_type = 0;
  TrapKind trap = TrapKind::none;  ///< How the latest attempt failed.
  std::uint16_t attempts = 1;
  TrapKind call_failure = TrapKind::none;  ///< As in CallRecord.

  [[nodiscard]] static StuckHandler of_call(const Address& actor, TimerId id, const CallRecord& call) {
    return {actor, id, Kind::call, call.request_type, call.trap, call.attempts, call.failure};
  }
  [[nodiscard]] static StuckHandler of_timer(const Address& actor, const TimerSlot& slot) {
    return {actor, slot.id, Kind::timer, slot.message_type, slot.failure().trap, slot.failure().attempts};
  }
  [[nodiscard]] static StuckHandler of_upgrade(const ActorHeader& actor) {
    return {actor.address(), TimerId::none, Kind::upgrade, upgrade_message_type, actor.upgrade_trap};
  }
};

class StuckHandlers {
 public:
  void put(const StuckHandler& handler) {
    const std::lock_guard lock(mutex_);
    const bool is_new = handlers_.insert_or_assign({handler.actor, handler.id}, handler).second;
    if (is_new) counts_[std::to_underlying(handler.kind)].add();
  }
  void erase(const Address& actor, TimerId id) {
    const std::lock_guard lock(mutex_);
    if (const auto found = handlers_.find({actor, id}); found != handlers_.end()) remove(found);
  }
  /// Erases those handlers of an actor for which has_ended(id) is true.
  void erase_if(const Address& actor, const auto& has_ended) {
    const std::lock_guard lock(mutex_);
    auto at = handlers_.lower_bound({actor, TimerId::none});
    while (at != handlers_.end() && at->first.first == actor)
      at = has_ended(at->first.second) ? remove(at) : std::next(at);
  }

  // These three functions take no lock.
  [[nodiscard]] std::size_t count(StuckHandler::Kind kind) const { return counts_[std::to_underlying(kind)].value(); }
  [[nodiscard]] std::size_t calls() const { return count(StuckHandler::Kind::call); }
  [[nodiscard]] std::size_t size() const { return counts_[0].value() + counts_[1].value() + counts_[2].value(); }

  [[nodiscard]] std::optional<StuckHandler> find(const Address& actor, TimerId id) const {
    const std::lock_guard lock(mutex_);
    const auto found = handlers_.find({actor, id});
    return found == handlers_.end() ? std::nullopt : std::optional(found->second);
  }
  /// Returns the first `limit` handlers, in the order of their actors.
  [[nodiscard]] std::vector<StuckHandler> list(std::size_t limit) const {
    const std::lock_guard lock(mutex_);
    std::vector<StuckHandler> first;
    for (auto each = handlers_.begin(); each != handlers_.end() && first.size() != limit; ++each)
      first.push_back(each->second);
    return first;
  }

 private:
  using ByActor = std::map<std::pair<Address, TimerId>, StuckHandler>;

  ByActor::iterator remove(ByActor::iterator at) {
    Counter& count = counts_[std::to_underlying(at->second.kind)];
    count.set(count.value() - 1);
    return handlers_.erase(at);
  }

  mutable std::mutex mutex_;
  ByActor handlers_;
  std::array<Counter, 3> counts_;  // By kind.
};

}  // namespace lockstep
