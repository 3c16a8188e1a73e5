// SPDX-License-Identifier: Apache-2.0
#include "cluster/consensus/testing/simulated_disk.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

namespace lockstep::consensus::testing {

Term SimulatedDisk::term_of(Index index) const {
  if (log_.holds(index)) return log_.at(index).term;
  return snapshot_ && snapshot_->mark.index == index ? snapshot_->mark.term : 0;
}

bool SimulatedDisk::vote_in_flight() const {
  return std::ranges::any_of(writes_, [](const Write& write) { return std::holds_alternative<HardVote>(write.what); });
}

void SimulatedDisk::format(const StoredState& state) {
  vote_ = state.vote;
  snapshot_ = state.snapshot;
  log_.reset(state.first_index);
  log_.replace_from(state.first_index, state.entries);
}

void SimulatedDisk::begin(std::uint64_t done_us, std::variant<HardVote, Append, Snapshot> what) {
  writes_.push_back({done_us, std::move(what)});
}

SimulatedDisk::Write SimulatedDisk::finish() {
  Write write = std::move(writes_.front());
  writes_.pop_front();
  const auto* const append = std::get_if<Append>(&write.what);
  store(write, append == nullptr ? 0 : append->entries.size());
  return write;
}

void SimulatedDisk::store(const Write& write, std::size_t entries) {
  if (const auto* const vote = std::get_if<HardVote>(&write.what)) {
    if (vote->term < vote_.term) fault_ = "an older vote overwrites a newer one";
    if (vote->term == vote_.term && vote_.voted_for != 0 && vote->voted_for != vote_.voted_for)
      fault_ = fmt::format("two votes in term {}", vote->term);
    vote_ = *vote;
  } else if (const auto* const snapshot = std::get_if<Snapshot>(&write.what)) {
    snapshot_ = *snapshot;
    log_.reset(snapshot->mark.index + 1);
  } else {
    const auto& append = std::get<Append>(write.what);
    if (append.first_index > log_.last_index() + 1 || append.first_index < log_.first_index()) {
      fault_ = fmt::format("append at index {} is not contiguous with log range {} to {}", append.first_index,
                           log_.first_index(), log_.last_index());
      return;
    }
    log_.replace_from(append.first_index, std::span(append.entries).first(entries));
  }
}

void SimulatedDisk::keep(Snapshot snapshot, Index trailing) {
  const Index index = snapshot.mark.index;
  if (index > trailing) log_.drop_through(index - trailing);
  snapshot_ = std::move(snapshot);
}

void SimulatedDisk::crash(std::mt19937_64& random) {
  for (auto whole = random() % (writes_.size() + 1); whole > 0 && fault_.empty(); --whole) finish();
  if (!writes_.empty() && fault_.empty()) {
    if (const auto* const append = std::get_if<Append>(&writes_.front().what); append != nullptr && random() % 2 == 0)
      store(writes_.front(), random() % (append->entries.size() + 1));
  }
  writes_.clear();
}

Index SimulatedDisk::lose_tail(Index count) {
  const Index floor = std::max(log_.first_index(), snapshot_ ? snapshot_->mark.index + 1 : 2);
  if (log_.last_index() < floor) return 0;
  const Index lost = std::min(count, log_.last_index() - floor + 1);
  log_.replace_from(log_.last_index() + 1 - lost, {});
  return lost;
}

StoredState SimulatedDisk::read() const {
  StoredState state;
  state.vote = vote_;
  state.snapshot = snapshot_;
  state.first_index = log_.first_index();
  for (Index index = log_.first_index(); index <= log_.last_index(); ++index) state.entries.push_back(log_.at(index));
  return state;
}

}  // namespace lockstep::consensus::testing
