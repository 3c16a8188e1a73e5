// SPDX-License-Identifier: Apache-2.0
#include "cluster/read_index.hpp"

#include <algorithm>

namespace lockstep::cluster {

namespace {

/// How often a leadership check is resent to voters that have not answered. A dropped connection can lose a request or
/// its reply.
constexpr std::int64_t retry_interval_ns = 20'000'000;

}  // namespace

int ReadIndex::work(std::int64_t now_ns, const consensus::Status& status, const consensus::Membership& members,
                    consensus::Index executed, const Ask& ask) {
  if (rounds_.wanted() <= rounds_.passed()) return 0;
  const bool leads = status.role == consensus::Role::leader && status.settled;
  if (!leads || status.term != term_) {
    is_open_ = false;
    retry_at_ns_ = INT64_MAX;
  }
  if (!leads) return 0;
  if (!is_open_) begin(status);
  if (!is_confirmed(members)) {
    if (now_ns < retry_at_ns_) return 0;
    retry_at_ns_ = now_ns + retry_interval_ns;
    for (const consensus::Member& member : members)
      if (member.role == consensus::MemberRole::voter && member.id != self_ && !has_confirmed(member.id))
        ask(member.id, {term_, rounds_.begun()});
    return 1;
  }
  retry_at_ns_ = INT64_MAX;
  if (executed < index_) return 0;
  rounds_.pass();
  is_open_ = false;
  return 1;
}

void ReadIndex::begin(const consensus::Status& status) {
  is_open_ = true;
  rounds_.begin();
  term_ = status.term;
  index_ = status.commit_index;
  confirmed_by_.clear();
  retry_at_ns_ = 0;
}

void ReadIndex::take_reply(consensus::NodeId voter, const TermBody& reply) {
  if (is_open_ && reply.term == term_ && reply.round == rounds_.begun() && !has_confirmed(voter))
    confirmed_by_.push_back(voter);
}

bool ReadIndex::has_confirmed(consensus::NodeId voter) const {
  return std::ranges::contains(confirmed_by_, voter);
}

bool ReadIndex::is_confirmed(const consensus::Membership& members) const {
  const auto yes = std::ranges::count_if(members, [this](const consensus::Member& member) {
    return member.role == consensus::MemberRole::voter && (member.id == self_ || has_confirmed(member.id));
  });
  return 2 * static_cast<std::size_t>(yes) > consensus::voter_count(members);
}

}  // namespace lockstep::cluster
