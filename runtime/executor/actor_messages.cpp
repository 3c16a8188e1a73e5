// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/actor_messages.hpp"

#include <algorithm>
#include <cstring>
#include <tuple>
#include <utility>

namespace lockstep {
namespace {

constexpr std::size_t first_entries = 4096;
constexpr std::size_t mailbox_chunk_bytes = 8U << 20U;

}  // namespace

MessageRings::MessageRings(std::uint32_t executors, std::size_t ring_bytes, std::size_t message_bytes)
    : executors_(executors) {
  rings_.resize(std::size_t{executors} * executors);
  for (std::uint32_t from = 0; from < executors; ++from) {
    for (std::uint32_t to = 0; to < executors; ++to) {
      if (from != to)
        rings_[from * executors + to] = std::make_unique<ByteRing>(ring_bytes, effect_bytes(message_bytes));
    }
  }
}

Mailbox::Mailbox(std::uint32_t shards) : shard_ends_(shards) {
  chunks_.emplace_back(mailbox_chunk_bytes);
  entries_.reserve(first_entries);
  grouped_.reserve(first_entries);
}

void Mailbox::add(std::uint32_t shard, std::span<const std::byte> frame) {
  const auto bytes = static_cast<std::uint32_t>(frame.size());
  std::byte* kept = chunks_.back().frames.allocate_bytes(bytes);
  if (kept == nullptr) [[unlikely]]
    kept = chunks_.emplace_back(std::max(mailbox_chunk_bytes, frame.size())).frames.allocate_bytes(bytes);
  std::memcpy(kept, frame.data(), frame.size());
  const auto& effect = *reinterpret_cast<const EffectHeader*>(kept);
  entries_.push_back({shard, effect.cause_seq, effect.sender(), entries_.size(), &effect});
}

void Mailbox::sort(bool out_of_order) {
  // Messages are normally sorted by the journal record that caused them (cause_seq). `out_of_order` means that a shard
  // sent its messages in a different order. Ignore cause_seq then, because one sender's messages must arrive in the
  // order sent.
  if (out_of_order)
    for (Entry& entry : entries_) entry.cause_seq = 0;
  const auto is_before = [](const Entry& a, const Entry& b) {
    return std::tie(a.shard, a.cause_seq, a.sender, a.arrival_index) <
           std::tie(b.shard, b.cause_seq, b.sender, b.arrival_index);
  };
  if (entries_.size() < shard_ends_.size() / 4) return std::sort(entries_.begin(), entries_.end(), is_before);
  // Group by shard first, then sort each group only if needed. A shard's messages usually arrive already in order.
  group_by_shard();
  Entry* first = entries_.data();
  for (const std::size_t end : shard_ends_) {
    Entry* const last = entries_.data() + end;
    if (!std::is_sorted(first, last, is_before)) std::sort(first, last, is_before);
    first = last;
  }
}

/// Orders the entries by shard with a counting sort.
void Mailbox::group_by_shard() {
  std::ranges::fill(shard_ends_, 0);
  for (const Entry& entry : entries_) ++shard_ends_[entry.shard];
  std::size_t total = 0;
  for (std::size_t& count : shard_ends_) total += std::exchange(count, total);
  grouped_.resize(total);
  for (const Entry& entry : entries_) grouped_[shard_ends_[entry.shard]++] = entry;
  entries_.swap(grouped_);
}

void Mailbox::clear() {
  entries_.clear();
  while (chunks_.size() > 1) chunks_.pop_back();
  chunks_.front().frames.purge();
}

}  // namespace lockstep
