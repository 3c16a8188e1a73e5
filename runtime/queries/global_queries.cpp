// SPDX-License-Identifier: Apache-2.0
#include "runtime/queries/global_queries.hpp"

#include <algorithm>

#include "runtime/executor/actor_host.hpp"

namespace lockstep {

void ActorDirectory::delay_next_turn(std::int64_t began_ns, std::int64_t ended_ns, std::uint64_t batch) {
  constexpr std::int64_t slow_turn_ns = 1'000'000;
  constexpr std::int64_t max_wait_ns = 1'000'000'000;
  if (ended_ns - began_ns <= slow_turn_ns) return;
  // The turn of another executor can be queued before a wait begins. That wait is then still owed.
  const std::int64_t rest_ns = std::max<std::int64_t>(0, next_turn_ns_.load(std::memory_order_relaxed) - began_ns);
  const std::int64_t owed_ns = batch > turn_batch_.exchange(batch, std::memory_order_relaxed) ? rest_ns : 0;
  next_turn_ns_.store(ended_ns + std::min(ended_ns - began_ns + owed_ns, max_wait_ns), std::memory_order_relaxed);
}

const std::byte* ActorDirectory::open(const Address& actor) {
  if (reader_.is_open()) detail::trap(TrapKind::misuse, "the function passed to read() must not call read()");
  ++turn_reads_;
  const std::uint32_t shard = shard_of(actor, shards_);
  ShardMemory& memory = hosts_[placement_.executor_of(shard)]->actors().shard(shard).memory;
  const std::uint32_t index = memory.find(actor);
  return index == ShardMemory::none ? nullptr : reader_.open(memory, index);
}

const Address* ActorDirectory::next(const Address& from, bool is_inclusive) const {
  ++turn_reads_;
  const Address* least = nullptr;
  for (ActorHost* host : hosts_) {
    const std::set<Address>& actors = host->actors().derived().listed_actors();
    const auto found = is_inclusive ? actors.lower_bound(from) : actors.upper_bound(from);
    if (found != actors.end() && found->type == from.type && (least == nullptr || *found < *least)) least = &*found;
  }
  return least;
}

std::string_view ActorDirectory::next(detail::IndexId index, std::string_view from, bool is_inclusive) const {
  ++turn_reads_;
  std::string_view least;
  for (ActorHost* host : hosts_) {
    const std::string_view found = host->actors().derived().index_entries().next(index, from, is_inclusive);
    if (!found.empty() && (least.empty() || found < least)) least = found;
  }
  return least;
}

std::int64_t ActorDirectory::earliest_deadline_ns() const {
  std::int64_t earliest = INT64_MAX;
  for (ActorHost* host : hosts_) {
    const TimerIndex& timers = host->actors().derived().timers();
    if (!timers.empty()) earliest = std::min(earliest, timers.earliest().deadline_ns);
  }
  return earliest;
}

bool QueryRendezvous::request(std::uint32_t executor) {
  const std::lock_guard lock(mutex_);
  if (std::ranges::count(turns_, executor) != 0) return false;
  turns_.push_back(executor);
  is_requested_.store(true, std::memory_order_relaxed);
  return true;
}

bool QueryRendezvous::is_stopped(std::uint32_t executor) const {
  const std::lock_guard lock(mutex_);
  return stopped_after_[executor] == last_batch_;
}

QueryRendezvous::Order QueryRendezvous::arrive(std::uint32_t executor, std::uint64_t started_batch, bool has_finished) {
  const std::lock_guard lock(mutex_);
  if (turns_.empty()) return {};
  last_batch_ = std::max(last_batch_, started_batch);
  if (!has_finished || started_batch < last_batch_) return {Order::Kind::run, last_batch_};
  stopped_after_[executor] = last_batch_;
  const bool have_all_stopped = std::ranges::all_of(stopped_after_, [&](auto batch) { return batch == last_batch_; });
  return {have_all_stopped && turns_.front() == executor ? Order::Kind::query : Order::Kind::stop};
}

void QueryRendezvous::release() {
  const std::lock_guard lock(mutex_);
  turns_.pop_front();
  std::ranges::fill(stopped_after_, std::nullopt);
  is_requested_.store(!turns_.empty(), std::memory_order_relaxed);
}

}  // namespace lockstep
