// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Tracks log appends that are not yet durable, and the last index that each will make durable. If a later append
/// truncates the log, the last indexes of the pending appends are lowered to match. Not thread-safe.

#include <algorithm>
#include <deque>

#include "consensus/engine.hpp"

namespace lockstep::consensus {

class AppendsInFlight {
 public:
  [[nodiscard]] Ticket begin(Index last) {
    appends_.push_back({++newest_, last});
    return newest_;
  }

  /// Excludes indexes `first` and above from all pending appends, because those entries were truncated.
  void truncate(Index first) {
    for (InFlight& append : appends_) append.last = std::min(append.last, first - 1);
  }

  /// Completes the append numbered `ticket` and all earlier ones. Returns the highest index they made durable, or 0.
  [[nodiscard]] Index finish(Ticket ticket) {
    Index last = 0;
    for (; !appends_.empty() && appends_.front().ticket <= ticket; appends_.pop_front())
      last = std::max(last, appends_.front().last);
    return last;
  }

  [[nodiscard]] Ticket newest() const { return newest_; }

 private:
  struct InFlight {
    Ticket ticket;
    Index last;
  };
  Ticket newest_ = 0;
  std::deque<InFlight> appends_;
};

}  // namespace lockstep::consensus
