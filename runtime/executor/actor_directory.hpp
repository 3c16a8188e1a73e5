// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Maps the addresses of a shard's actors to numbers from 0 without gaps. The map can be rebuilt from the actors, so it
/// is not part of the state hash.
///
/// The table uses linear hashing (Litwin, 1980): an insertion splits at most one bucket, so the table is never rehashed
/// as a whole. Not thread-safe.

#include <cstdint>
#include <optional>

#include "lockstep/address.hpp"
#include "runtime/memory/growing_buffer.hpp"

namespace lockstep {

struct ActorType;

class ActorDirectory {
 public:
  ActorDirectory() { buckets_.reserve(1); }

  /// Returns the actor's number. `hash` is address_hash(address).
  [[nodiscard]] std::optional<std::uint32_t> find(const Address& address, std::uint64_t hash) const {
    for (std::uint32_t link = bucket_of(short_hash(hash)); link != 0; link = entries_[link - 1].next) {
      if (entries_[link - 1].address == address) return link - 1;
    }
    return std::nullopt;
  }
  [[nodiscard]] const Address& address(std::uint32_t number) const { return entries_[number].address; }
  [[nodiscard]] const ActorType& type(std::uint32_t number) const { return *entries_[number].type; }

  /// Adds an actor that is not in the directory and returns its number.
  std::uint32_t add(const Address& actor, std::uint64_t hash, const ActorType& actor_type);
  /// Removes an actor. The highest-numbered actor is renumbered to fill the gap.
  void remove(std::uint32_t number);

 private:
  // A link is an actor's number plus 1. A link of 0 ends the chain of a bucket.
  struct Entry {
    Address address;
    const ActorType* type;
    std::uint32_t hash;
    std::uint32_t next;
  };

  /// Returns the high 32 bits. The low bits select the shard, so they vary little among one shard's actors.
  [[nodiscard]] static std::uint32_t short_hash(std::uint64_t hash) { return static_cast<std::uint32_t>(hash >> 32U); }
  [[nodiscard]] std::uint32_t& bucket_of(std::uint32_t hash) const {
    return buckets_[(hash & mask_) < bucket_count_ ? hash & mask_ : hash & mask_ >> 1U];
  }
  [[nodiscard]] std::uint32_t& link_to(std::uint32_t number);
  void push(std::uint32_t number);
  void split_bucket();

  GrowingArray<Entry> entries_;
  GrowingArray<std::uint32_t> buckets_;
  std::uint32_t size_ = 0;
  std::uint32_t bucket_count_ = 1;
  std::uint32_t mask_ = 0;  // bit_ceil(bucket_count_) - 1.
};

}  // namespace lockstep
