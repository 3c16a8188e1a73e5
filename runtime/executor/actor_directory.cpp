// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/actor_directory.hpp"

#include <utility>

namespace lockstep {

std::uint32_t ActorDirectory::add(const Address& actor, std::uint64_t hash, const ActorType& actor_type) {
  if (size_ == bucket_count_) split_bucket();
  entries_.reserve(size_ + 1);
  entries_[size_] = {actor, &actor_type, short_hash(hash), 0};
  push(size_);
  return size_++;
}

void ActorDirectory::remove(std::uint32_t number) {
  link_to(number) = entries_[number].next;
  if (number == --size_) return;
  link_to(size_) = number + 1;
  entries_[number] = entries_[size_];
}

std::uint32_t& ActorDirectory::link_to(std::uint32_t number) {
  std::uint32_t* link = &bucket_of(entries_[number].hash);
  while (*link != number + 1) link = &entries_[*link - 1].next;
  return *link;
}

void ActorDirectory::push(std::uint32_t number) {
  entries_[number].next = std::exchange(bucket_of(entries_[number].hash), number + 1);
}

void ActorDirectory::split_bucket() {
  const std::uint32_t added = bucket_count_++;
  buckets_.reserve(bucket_count_);
  mask_ |= added;
  for (std::uint32_t link = std::exchange(buckets_[added & mask_ >> 1U], 0); link != 0;)
    push(std::exchange(link, entries_[link - 1].next) - 1);
}

}  // namespace lockstep
