// SPDX-License-Identifier: Apache-2.0
#pragma once

/// ClockWatch: whether this node's time of day is its cluster's, by what the others say of theirs. A leader's clock is
/// what history is stamped by, so that one which is off would take time along with it, and time never runs back.
///
/// What another says is late by its way here, and old where it or this node stood still. So a clock is found to be off
/// only by more than a bound, for a while, and where a majority of all voters is ahead of it, or behind it. Where it
/// cannot be told who is wrong, nobody is. Pure logic; one thread.

#include <cstdint>
#include <map>

#include "consensus/engine.hpp"
#include "runtime/core/agent.hpp"

namespace lockstep::cluster {

class ClockWatch {
 public:
  static constexpr std::int64_t bound_ns = 5'000'000'000;
  static constexpr std::int64_t patience_ns = 2'000'000'000;  ///< how long it has to be so
  static constexpr std::int64_t every_ns = 500'000'000;       ///< between two words of a node's

  explicit ClockWatch(consensus::NodeId self) : self_(self) {}

  /// `node` has just said that its clock shows `real_ns`.
  void note(consensus::NodeId node, std::int64_t real_ns, const Now& now) {
    others_[node] = {real_ns - now.steady_ns, now.steady_ns};
  }
  /// Judges anew; call it again and again. How far this node's clock is ahead of the one that is nearest among a
  /// majority's, or behind (negative); 0 while it is not found to be off.
  [[nodiscard]] std::int64_t judge(const consensus::Membership& members, const Now& now);

 private:
  /// Another node's clock less this one's steady time, and when that was heard.
  struct Word {
    std::int64_t lead_ns = 0;
    std::int64_t heard_ns = 0;
  };

  consensus::NodeId self_;
  std::map<consensus::NodeId, Word> others_;
  std::int64_t off_since_ns_ = INT64_MAX;  ///< by steady time
};

}  // namespace lockstep::cluster
