// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/messages/backlog.hpp"

#include <algorithm>

namespace lockstep {

[[gnu::noinline]] void Backlog::pause(std::uint32_t shard) {
  if (const auto [at, is_new] = queues_.try_emplace(shard); is_new) at->second.advanced_pass = pass_;
}

[[gnu::noinline]] bool Backlog::is_paused(std::uint32_t shard) const {
  return queues_.contains(shard);
}

[[gnu::noinline]] bool Backlog::may_send(std::uint32_t shard) const {
  return usage_[shard].pass != pass_ || usage_[shard].sent_bytes < limits_.shard_send_bytes;
}

[[gnu::noinline]] void Backlog::add(std::uint32_t shard, std::uint64_t seq, Work work) {
  queues_[shard].this_round.emplace(Rank{seq, true, ++arrivals_}, std::move(work));
}

[[gnu::noinline]] void Backlog::add_message(const Envelope& message, std::int64_t stamp_ns) {
  const std::span<const std::byte> frame = message.bytes();
  Queue& queue = queues_[message.shard];
  Rank& rank = queue.last_ranks[{message.sender(), message.effect.target()}];
  rank = {std::max(rank.seq, message.cause_seq), false, ++arrivals_};
  auto& round = is_first_pass_ ? queue.this_round : queue.next_round;
  round.emplace_hint(round.end(), rank, Message{{frame.begin(), frame.end()}, stamp_ns});
}

[[gnu::noinline]] std::optional<Backlog::Work> Backlog::take() {
  for (auto at = queues_.lower_bound(next_shard_); at != queues_.end(); ++at) {
    auto& [shard, queue] = *at;
    const bool has_work = !queue.this_round.empty() || !queue.next_round.empty();
    if (has_work && may_send(shard)) return pop(queue);
    report_.round_unfinished |= !queue.this_round.empty();
    next_shard_ = shard + 1;
  }
  return std::nullopt;
}

[[gnu::noinline]] Backlog::Work Backlog::pop(Queue& queue) const {
  const auto is_this_round_first = [&] {
    return queue.is_starved || queue.this_round.begin()->first < queue.next_round.begin()->first;
  };
  const bool advances = queue.next_round.empty() || (!queue.this_round.empty() && is_this_round_first());
  if (advances) queue.advanced_pass = pass_;
  auto& round = advances ? queue.this_round : queue.next_round;
  auto entry = round.extract(round.begin());
  if (const auto* const message = std::get_if<Message>(&entry.mapped())) {
    const Envelope& envelope = message->envelope();
    const auto last = queue.last_ranks.find({envelope.sender(), envelope.effect.target()});
    if (last->second == entry.key()) queue.last_ranks.erase(last);
  }
  return std::move(entry.mapped());
}

void Backlog::next_pass(const PassReport& all) {
  is_first_pass_ = !all.round_unfinished;
  for (auto at = queues_.begin(); at != queues_.end();) {
    Queue& queue = at->second;
    queue.is_starved = queue.advanced_pass != pass_;
    if (is_first_pass_) queue.this_round.swap(queue.next_round);
    at = queue.this_round.empty() && queue.next_round.empty() ? queues_.erase(at) : std::next(at);
  }
  ++pass_;
  next_shard_ = 0;
  report_ = {};
  cascades_.next_pass(all, report_);
}

}  // namespace lockstep
