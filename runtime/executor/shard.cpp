// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/shard.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstring>

namespace lockstep {
namespace {

/// Capacity of the arenas for deferred messages and sessions. No arena can be larger.
constexpr std::uint64_t own_arena_bytes = 64ULL << 30U;

std::size_t deferred_bytes(const std::byte* block) {
  return effect_bytes(reinterpret_cast<const EffectHeader*>(block)->length);
}

Link& next_deferred(std::byte* block) {
  return *reinterpret_cast<Link*>(block + deferred_bytes(block));
}

}  // namespace

Shard::Shard(std::uint32_t number, const Genesis& genesis, WriteBarrier& barrier)
    : number_(number),
      genesis_(genesis),
      barrier_(barrier),
      memory_(genesis.shard_memory_bytes, barrier),
      messages_(memory_.create_internal(own_arena_bytes)) {
  static_cast<void>(own_arena().allocate(sizeof(ActorMessageHeader)));
  barrier_.commit();
  sessions_.emplace(memory_.create_internal(own_arena_bytes), genesis_);
}

Actor& Shard::select(std::uint32_t actor_number) {
  selected_ = {directory_.address(actor_number), &directory_.type(actor_number),
               &memory_.arena(own_arenas + actor_number)};
  return selected_;
}

Actor* Shard::look_up(const Address& address, std::uint64_t hash) {
  const std::optional<std::uint32_t> found = directory_.find(address, hash);
  if (found && select(*found).header().stopped == 0) return &selected_;
  deselect();
  return nullptr;
}

Actor* Shard::create(const Address& address, std::uint64_t hash, const ActorType& type) {
  if (!memory_.create(type.arena_bytes, first_block_bytes(type))) return nullptr;
  return &select(directory_.add(address, hash, type));
}

void Shard::remove(const Address& address, std::uint64_t hash) {
  const std::optional<std::uint32_t> found = directory_.find(address, hash);
  LOCKSTEP_ASSERT(found, "the actor to remove must exist in this shard");
  directory_.remove(*found);
  memory_.remove(own_arenas + *found);
  deselect();
}

Result<void> Shard::restore_own(std::uint32_t index, std::uint64_t image_bytes, GrowingBuffer buffer) {
  LOCKSTEP_TRY(memory_.restore(index, image_bytes, std::move(buffer)));
  if (index == session_arena) sessions_.emplace(memory_.arena(session_arena), genesis_);
  return {};
}

Result<Actor*> Shard::restore_actor(const Address& address, const ActorType& type, std::uint64_t image_bytes,
                                    GrowingBuffer buffer) {
  const auto reject = [&](const char* reason) {
    return fail(ErrorCode::corrupt,
                fmt::format("actor {} with key {} {}; the snapshot cannot be used", type.name, address.key, reason));
  };
  if (contains(address, address_hash(address))) return reject("occurs twice");
  if (image_bytes < sizeof(ArenaHeader) + first_block_bytes(type)) return reject("is truncated");
  Actor* const actor = create(address, address_hash(address), type);
  if (actor == nullptr) return reject("exceeds shard_memory_bytes");
  LOCKSTEP_TRY(memory_.restore(memory_.arena_count() - 1, image_bytes, std::move(buffer)));
  if (actor->header().self != address || actor->header().stopped != 0) return reject("has an invalid header");
  return actor;
}

Shard::ActorMessageHeader& Shard::deferred_messages() const {
  return *reinterpret_cast<ActorMessageHeader*>(own_arena().at(Arena::first_block));
}

void Shard::defer(std::span<const std::byte> frame) {
  Arena& arena = own_arena();
  const FinalStep step(arena);
  const Link block = arena.allocate(static_cast<std::uint32_t>(frame.size() + sizeof(Link)));
  arena.before_write(arena.at(block), frame.size());
  std::memcpy(arena.at(block), frame.data(), frame.size());
  ActorMessageHeader& queue = deferred_messages();
  Link& end = queue.first.is_null() ? queue.first : next_deferred(arena.at(queue.last));
  arena.before_write(&queue, sizeof queue);
  arena.before_write(&end, sizeof end);
  queue.last = end = block;
}

std::span<const std::byte> Shard::deferred() const {
  if (deferred_messages().first.is_null()) return {};
  const std::byte* const block = own_arena().at(deferred_messages().first);
  return {block, deferred_bytes(block)};
}

void Shard::drop_deferred() {
  Arena& arena = own_arena();
  const FinalStep step(arena);
  ActorMessageHeader& queue = deferred_messages();
  const Link block = queue.first;
  arena.before_write(&queue, sizeof queue);
  queue.first = next_deferred(arena.at(block));
  arena.free(block, static_cast<std::uint32_t>(deferred_bytes(arena.at(block)) + sizeof(Link)));
}

}  // namespace lockstep
