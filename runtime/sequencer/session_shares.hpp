// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Lists the sessions of each principal, and chooses whose sessions make room for a new one. No function reads all
/// sessions, because a client can cause each call. Sequencer thread only, unless noted.

#include <cstdint>
#include <map>
#include <set>
#include <utility>
#include <vector>

#include "base/metrics.hpp"
#include "lockstep/address.hpp"
#include "runtime/core/largest_holders.hpp"

namespace lockstep {

class SessionShares {
 public:
  void add(Principal principal, std::uint64_t session);
  void remove(Principal principal, std::uint64_t session);

  /// Returns the sessions from which to evict when `opener` needs a new one. Requires size() > 0.
  ///
  /// They belong to a principal with the most sessions, not counting those within their reserve (base/eviction.hpp). In
  /// a tie, that is `opener` if possible, and otherwise a sample of the tied principals.
  [[nodiscard]] std::vector<std::uint64_t> candidates_for(Principal opener);
  /// Returns 0 if the principal has no session.
  [[nodiscard]] std::uint64_t oldest_of(Principal principal) const {
    const auto own = sessions_.find(principal);
    return own == sessions_.end() ? 0 : *own->second.begin();
  }

  /// These two functions are thread-safe.
  [[nodiscard]] std::uint64_t size() const { return size_.value(); }
  [[nodiscard]] const LargestHolders& largest() const { return largest_; }

 private:
  /// Principals by their number of sessions.
  using Ranking = std::set<std::pair<std::uint64_t, Principal>>;

  void note_change(Principal principal, std::uint64_t before, std::uint64_t after);

  std::map<Principal, std::set<std::uint64_t>> sessions_;
  Ranking all_;
  Ranking unreserved_;
  std::uint64_t reserved_sessions_ = 0;
  Principal last_sampled_ = anonymous;
  Counter size_;
  LargestHolders largest_;
};

}  // namespace lockstep
