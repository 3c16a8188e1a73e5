// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A VerifiedQueue holds the results of a replay until the next recorded hash has been compared. If that hash differs,
/// the results are not what the node computed, and they are dropped. Not thread-safe.

#include <deque>
#include <functional>

#include "replay/core/replayer.hpp"

namespace lockstep {

template <class T>
class VerifiedQueue {
 public:
  using Receive = std::function<void(const T&)>;
  using Drop = std::function<void(T&)>;

  /// Creates a queue that passes each result to `receive` once the replay has matched the recorded hashes up to that
  /// result. With `ignore_mismatch`, results are passed on at once, without that check. `drop`, if set, gets
  /// the results that are not passed on.
  VerifiedQueue(Replayer& replayer, bool ignore_mismatch, Receive receive, Drop drop = {})
      : replayer_(replayer), ignore_mismatch_(ignore_mismatch), receive_(std::move(receive)), drop_(std::move(drop)) {}

  /// Queues a result that the replay computed in `batch`. It is passed to `receive` once a recorded hash has confirmed
  /// the replay up to that batch.
  void add(std::uint64_t batch, T result) {
    held_.emplace_back(batch, std::move(result));
    release(ignore_mismatch_ ? batch : replayer_.recorded().last_equal_batch(), max_held);
  }
  [[nodiscard]] bool is_dropping() const { return replayer_.has_diverged() && !ignore_mismatch_; }

  /// Checks the replay against the recorded hashes and delivers the queued results. Results from after a hash mismatch
  /// are dropped, unless mismatches are ignored.
  [[nodiscard]] Result<Verification> finish() {
    const Verification verification = LOCKSTEP_TRY(replayer_.verify());
    release_all(verification);
    return verification;
  }
  /// Like finish(), for a replay that the caller has verified.
  void release_all(const Verification& verification) {
    release(is_dropping() ? verification.equal_up_to_batch : UINT64_MAX, 0);
  }

 private:
  /// Maximum number of results that wait for a hash check. If there are more, the oldest are passed on unchecked.
  /// finish() still reports any hash mismatch.
  static constexpr std::size_t max_held = 16384;

  void release(std::uint64_t equal_batch, std::size_t kept) {
    for (; !held_.empty() && (held_.front().first <= equal_batch || held_.size() > kept); held_.pop_front()) {
      auto& [batch, result] = held_.front();
      if (batch <= equal_batch || !is_dropping())
        receive_(result);
      else if (drop_)
        drop_(result);
    }
  }

  Replayer& replayer_;
  bool ignore_mismatch_;
  Receive receive_;
  Drop drop_;
  std::deque<std::pair<std::uint64_t, T>> held_;
};

/// Wraps `receive` for one attempt at a replay, and omits the results that earlier attempts have passed on. `received`
/// counts those. Both arguments must outlive the result.
template <class T>
[[nodiscard]] std::function<void(const T&)> without_repeats(const std::function<void(const T&)>& receive,
                                                            std::uint64_t& received) {
  return [&receive, &received, repeats = received](const T& result) mutable {
    if (repeats != 0) {
      --repeats;
      return;
    }
    ++received;
    receive(result);
  };
}

}  // namespace lockstep
