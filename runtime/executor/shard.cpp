// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/shard.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <bit>
#include <cstring>

namespace lockstep {
namespace {

/// Rounds a block size up to a power of two, so that one block of every size fits in twice the largest size.
std::uint32_t message_block_bytes(std::uint64_t actor_message_bytes) {
  return static_cast<std::uint32_t>(std::bit_ceil(std::max<std::uint64_t>(actor_message_bytes, page_bytes)));
}

std::uint64_t message_arena_bytes(const Genesis& genesis) {
  return 2 * std::uint64_t{message_block_bytes(genesis.shard_deferred_bytes)} + page_bytes;
}

}  // namespace

Shard::Shard(std::uint32_t number, const Genesis& genesis, WriteBarrier& barrier)
    : number_(number),
      genesis_(genesis),
      barrier_(barrier),
      memory_(genesis.shard_memory_bytes, barrier),
      messages_(memory_.create_internal(message_arena_bytes(genesis))) {
  static_cast<void>(own_arena().allocate(sizeof(ActorMessageHeader)));
  barrier_.commit();
  sessions_.emplace(memory_.create_internal(genesis.shard_session_bytes));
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
  LOCKSTEP_ASSERT(found, "a removed actor must exist");
  directory_.remove(*found);
  memory_.remove(own_arenas + *found);
  deselect();
}

Result<void> Shard::restore_own(std::uint32_t index, std::uint64_t image_bytes, const ShardMemory::Fill& fill) {
  LOCKSTEP_TRY(memory_.restore(index, image_bytes, fill));
  if (index == session_arena) sessions_.emplace(memory_.arena(session_arena));
  return {};
}

Result<Actor*> Shard::restore_actor(const Address& address, const ActorType& type, std::uint64_t image_bytes,
                                    const ShardMemory::Fill& fill) {
  const auto reject = [&](const char* reason) {
    return fail(ErrorCode::corrupt,
                fmt::format("actor {} with key {} {}; the snapshot cannot be used", type.name, address.key, reason));
  };
  if (contains(address, address_hash(address))) return reject("occurs twice");
  if (image_bytes < sizeof(ArenaHeader) + first_block_bytes(type)) return reject("is truncated");
  Actor* const actor = create(address, address_hash(address), type);
  if (actor == nullptr) return reject("exceeds shard_memory_bytes");
  LOCKSTEP_TRY(memory_.restore(memory_.arena_count() - 1, image_bytes, fill));
  if (actor->header().self != address || actor->header().stopped != 0) return reject("has an invalid header");
  return actor;
}

Shard::ActorMessageHeader& Shard::deferred_messages() const {
  return *reinterpret_cast<ActorMessageHeader*>(own_arena().at(Arena::first_block));
}

void Shard::defer(std::span<const Mailbox::Entry> entries) {
  std::uint64_t bytes = 0;
  for (const Mailbox::Entry& entry : entries) bytes += effect_bytes(entry.effect->length);
  if (bytes == 0) return;
  Arena& arena = own_arena();
  const Link frames = arena.allocate(message_block_bytes(bytes));
  std::byte* to = arena.at(frames);
  arena.before_write(to, bytes);
  for (const Mailbox::Entry& entry : entries) {
    std::memcpy(to, entry.effect, effect_bytes(entry.effect->length));
    to += effect_bytes(entry.effect->length);
  }
  arena.before_write(&deferred_messages(), sizeof(ActorMessageHeader));
  deferred_messages() = {frames, 0, bytes};
  barrier_.commit();
}

std::span<const std::byte> Shard::deferred() const {
  if (deferred_messages().bytes == 0) return {};
  return {own_arena().at(deferred_messages().frames), deferred_messages().bytes};
}

void Shard::drop_deferred() {
  Arena& arena = own_arena();
  arena.free(deferred_messages().frames, message_block_bytes(deferred_messages().bytes));
  arena.before_write(&deferred_messages(), sizeof(ActorMessageHeader));
  deferred_messages() = {};
  barrier_.commit();
}

}  // namespace lockstep
