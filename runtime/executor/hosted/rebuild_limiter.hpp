// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Bounds the rebuilds of hosted objects that requests can cause, in two ways:
///
/// 1. It charges each rebuild to the Bans, so that the perimeter soon rejects the client's request.
/// 2. A ban cannot stop what is already in the journal. Within one batch, the limiter therefore makes a request trap
///    once the same request of the same principal has caused a few slow rebuilds of the actor's objects. This changes
///    results, so it depends only on the journal, and never on a measurement. The same holds for the
///    timers of one message type, which are retried later.
///
/// Executor thread only.

#include <cstdint>
#include <map>
#include <utility>

#include "journal/format/skip.hpp"
#include "lockstep/address.hpp"
#include "lockstep/detail/hosted_type.hpp"

namespace lockstep {

class Executor;

class RebuildLimiter {
 public:
  /// A faster rebuild is no worse than a slow handler, and is not charged.
  static constexpr std::int64_t min_charged_ns = 1'000'000;

  explicit RebuildLimiter(Executor& executor) : executor_(executor) {}

  /// Records that the running delivery has made the rebuild of an object necessary. Implements rule 1.
  void charge_client(const detail::LiveObject& live) const;
  /// Does the same for rule 2. `arena` has the object.
  void charge_batch(const Arena& arena, const detail::LiveObject& live);
  /// Traps if the running delivery may not use the objects in `arena`.
  void check_use(const Arena& arena);

 private:
  using Key = std::pair<Address, Skip::Request>;
  struct Cost {
    std::uint32_t rebuilds = 0;
    std::int64_t estimated_ns = 0;
  };

  [[nodiscard]] Key key_of(const Arena& arena) const;
  void forget_earlier_batch();

  Executor& executor_;
  std::uint64_t batch_ = 0;
  std::map<Key, Cost> costs_;  // In that batch.
};

}  // namespace lockstep
