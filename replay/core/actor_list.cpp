// SPDX-License-Identifier: Apache-2.0
#include "replay/core/actor_list.hpp"

#include <algorithm>
#include <iterator>
#include <span>
#include <utility>

#include "lockstep/detail/digest.hpp"

namespace lockstep {
namespace {

std::uint64_t actor_fingerprint(const ActorSummary& actor) {
  const std::uint64_t words[] = {actor.address.type, actor.address.key, actor.digest.low, actor.digest.high};
  return xxh3_64(std::as_bytes(std::span(words)));
}

std::vector<std::uint64_t> sorted_fingerprints(const ActorScan& scan) {
  std::vector<std::uint64_t> fingerprints;
  scan([&](const ActorSummary& actor) { fingerprints.push_back(actor_fingerprint(actor)); });
  std::sort(fingerprints.begin(), fingerprints.end());
  return fingerprints;
}

}  // namespace

void ActorList::add(const Address& actor) {
  if (lowest_dropped_ && actor >= *lowest_dropped_) return;
  const bool has_string = !actor.string_key.empty();
  entries_.push_back({actor.type, has_string ? static_cast<std::uint32_t>(string_keys_.size()) : 0U, actor.key});
  if (has_string) string_keys_.push_back(actor.string_key);
  if (entries_.size() / 2 >= limit_) trim();
}

void ActorList::sort(std::uint64_t skipped) {
  trim();
  skipped = std::min(skipped, entries_.size());
  if (skipped != 0) move_lowest_to_front(skipped);
  entries_.erase(entries_.begin(), entries_.begin() + static_cast<std::ptrdiff_t>(skipped));
  std::sort(entries_.begin(), entries_.end(), [this](const Entry& a, const Entry& b) { return precedes(a, b); });
  const auto is_same = [this](const Entry& a, const Entry& b) { return !precedes(a, b) && !precedes(b, a); };
  entries_.erase(std::unique(entries_.begin(), entries_.end(), is_same), entries_.end());
}

Address ActorList::operator[](std::size_t index) const {
  const Entry& entry = entries_[index];
  return {entry.type, 0, entry.key, string_keys_[entry.string_key]};
}

bool ActorList::precedes(const Entry& a, const Entry& b) const {
  if (a.type != b.type) return a.type < b.type;
  if (a.string_key == b.string_key) return a.key < b.key;
  return string_keys_[a.string_key].view() < string_keys_[b.string_key].view();
}

void ActorList::move_lowest_to_front(std::size_t count) {
  std::nth_element(entries_.begin(), entries_.begin() + static_cast<std::ptrdiff_t>(count), entries_.end(),
                   [this](const Entry& a, const Entry& b) { return precedes(a, b); });
}

/// Drops all but the limit_ lowest addresses.
void ActorList::trim() {
  if (entries_.size() <= limit_) return;
  move_lowest_to_front(limit_);
  lowest_dropped_ = (*this)[limit_];
  entries_.resize(limit_);
  std::vector<StringKey> kept(1);
  for (Entry& entry : entries_) {
    if (entry.string_key == 0) continue;
    kept.push_back(string_keys_[entry.string_key]);
    entry.string_key = static_cast<std::uint32_t>(kept.size() - 1);
  }
  string_keys_ = std::move(kept);
}

ActorList actors_with_different_digests(const ActorScan& left, const ActorScan& right) {
  std::vector<std::uint64_t> unmatched;
  std::ranges::set_symmetric_difference(sorted_fingerprints(left), sorted_fingerprints(right),
                                        std::back_inserter(unmatched));
  ActorList actors;
  if (unmatched.empty()) return actors;
  const ActorVisitor add_if_unmatched = [&](const ActorSummary& actor) {
    if (std::ranges::binary_search(unmatched, actor_fingerprint(actor))) actors.add(actor.address);
  };
  left(add_if_unmatched);
  right(add_if_unmatched);
  actors.sort();
  return actors;
}

}  // namespace lockstep
