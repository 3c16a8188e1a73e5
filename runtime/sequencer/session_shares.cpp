// SPDX-License-Identifier: Apache-2.0
#include "runtime/sequencer/session_shares.hpp"

#include <cstddef>

#include "base/eviction.hpp"
#include "lockstep/detail/assert.hpp"
#include "runtime/core/principals.hpp"

namespace lockstep {

[[gnu::noinline]] void SessionShares::add(Principal principal, std::uint64_t session) {
  std::set<std::uint64_t>& own = sessions_[principal];
  const bool is_new = own.insert(session).second;
  LOCKSTEP_ASSERT(is_new, "a session must be counted once");
  note_change(principal, own.size() - 1, own.size());
}

[[gnu::noinline]] void SessionShares::remove(Principal principal, std::uint64_t session) {
  std::set<std::uint64_t>& own = sessions_[principal];
  const bool was_listed = own.erase(session) != 0;
  LOCKSTEP_ASSERT(was_listed, "a session must be counted for its principal");
  note_change(principal, own.size() + 1, own.size());
  if (own.empty()) sessions_.erase(principal);
}

void SessionShares::note_change(Principal principal, std::uint64_t before, std::uint64_t after) {
  const auto move_in = [&](Ranking& ranking) {
    ranking.erase({before, principal});
    if (after != 0) ranking.emplace(after, principal);
  };
  move_in(all_);
  if (has_reserve(principal)) {
    reserved_sessions_ += after - before;
  } else {
    move_in(unreserved_);
  }
  size_.add(after - before);

  HolderRanking top;
  std::size_t offered = 0;
  for (auto each = all_.rbegin(); each != all_.rend() && offered == top.largest().size(); ++each) {
    top.add({each->second, each->first});
    ++offered;
  }
  largest_.publish(top);
}

std::vector<std::uint64_t> SessionShares::candidates_for(Principal opener) {
  constexpr std::size_t sample_sessions = 64;
  constexpr std::size_t max_candidates = 8192;
  std::vector<std::uint64_t> candidates;
  const auto add_newest_of = [&](Principal principal) {
    const std::set<std::uint64_t>& own = sessions_.at(principal);
    for (auto each = own.rbegin(); each != own.rend() && candidates.size() != max_candidates; ++each)
      candidates.push_back(*each);
  };
  const Ranking& ranking = is_within_reserve(reserved_sessions_, size()) ? unreserved_ : all_;
  const std::uint64_t most = ranking.rbegin()->first;
  if (ranking.contains({most, opener})) {
    add_newest_of(opener);
    return candidates;
  }
  // Each sample continues after the last one, so that the number of a principal does not matter.
  const auto next_tied = [&] {
    const auto next = ranking.upper_bound({most, last_sampled_});
    return (next != ranking.end() ? next : ranking.lower_bound({most, anonymous}))->second;
  };
  const Principal first = next_tied();
  do {
    last_sampled_ = next_tied();
    add_newest_of(last_sampled_);
  } while (candidates.size() < sample_sessions && next_tied() != first);
  return candidates;
}

}  // namespace lockstep
