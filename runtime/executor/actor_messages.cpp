// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/actor_messages.hpp"

#include <algorithm>
#include <cstring>
#include <tuple>

#include "lockstep/detail/assert.hpp"
#include "runtime/executor/or_abort.hpp"

namespace lockstep {
namespace {

constexpr std::size_t first_entries = 4096;

/// Returns an upper bound on the bytes sent in one round of message delivery: the sum of all shards' output limits,
/// doubled because each message of the previous round may produce a failure report no larger than itself.
std::size_t max_round_bytes(const Genesis& genesis) {
  return std::size_t{2} * genesis.shards * genesis.shard_effect_bytes;
}

}  // namespace

MessageRings::MessageRings(std::uint32_t executors, std::size_t ring_bytes) : executors_(executors) {
  rings_.resize(std::size_t{executors} * executors);
  for (std::uint32_t from = 0; from < executors; ++from) {
    for (std::uint32_t to = 0; to < executors; ++to) {
      if (from != to) rings_[from * executors + to] = std::make_unique<ByteRing>(ring_bytes);
    }
  }
}

Mailbox::Mailbox(const Genesis& genesis)
    : memory_(or_abort(Region::reserve(max_round_bytes(genesis), "actor mailbox"))), frames_(memory_.bytes()) {
  entries_.reserve(first_entries);
}

std::uint64_t Mailbox::reserved_bytes(const Genesis& genesis) {
  return max_round_bytes(genesis);
}

void Mailbox::add(std::uint32_t shard, std::span<const std::byte> frame) {
  std::byte* const kept = frames_.allocate_bytes(static_cast<std::uint32_t>(frame.size()));
  LOCKSTEP_ASSERT(kept != nullptr, "actor messages of one delivery round must fit the mailbox");
  std::memcpy(kept, frame.data(), frame.size());
  const auto& effect = *reinterpret_cast<const EffectHeader*>(kept);
  entries_.push_back({shard, effect.cause_seq, effect.sender(), effect.counter, entries_.size(), &effect});
}

void Mailbox::sort() {
  std::ranges::sort(entries_, [](const Entry& a, const Entry& b) {
    return std::tie(a.shard, a.cause_seq, a.sender, a.counter, a.arrival_index) <
           std::tie(b.shard, b.cause_seq, b.sender, b.counter, b.arrival_index);
  });
}

void Mailbox::clear() {
  entries_.clear();
  frames_.purge();
}

}  // namespace lockstep
