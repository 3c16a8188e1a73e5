// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/snapshots/snapshot_load.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <functional>
#include <iterator>

#include "runtime/executor/executor.hpp"

namespace lockstep {
namespace {

Result<void> load_tables(const SnapshotReader& snapshot, std::uint32_t shard, const SnapshotArena& entry,
                         std::span<const std::byte> image, std::span<const std::unique_ptr<Executor>> executors) {
  const std::optional<TablesView> tables = entry.actor_type == 0 ? TablesView::of(image) : std::nullopt;
  if (!tables) return fail(ErrorCode::corrupt, fmt::format("the tables of shard {} are malformed", shard));
  for (const auto& executor : executors)
    LOCKSTEP_TRY(restore_tables(*executor, shard, *tables, snapshot.shards()[shard].effects));
  return {};
}

Result<void> read_tables(SnapshotReader& snapshot, std::uint32_t shard, const SnapshotArena& entry,
                         std::span<const std::unique_ptr<Executor>> executors) {
  std::vector<std::byte> image;
  LOCKSTEP_TRY(snapshot.read_verified_image(entry, image));
  return load_tables(snapshot, shard, entry, image, executors);
}

/// Returns the address of the actor in a snapshot's image, if shard `number` can take it.
Result<Address> check_image(const ActorStore& store, std::uint32_t number, const ShortAddress& expected,
                            std::span<const std::byte> image) {
  const ShardMemory& memory = store.shard(number).memory;
  const ActorType* const type = store.application().actor(expected.type);
  if (type == nullptr || store.shards().find(expected) != &store.shard(number))
    return fail(ErrorCode::incompatible,
                fmt::format("snapshot arena {} of shard {} belongs to an actor of an unknown type or of another shard",
                            memory.arena_count(), number));

  const StringKey key = address_in(image).string_key;
  const Address address{expected.type, 0, expected.key, key};
  const auto reject = [&](const char* reason) {
    return fail(ErrorCode::corrupt, fmt::format("actor {} with key {} {}; the snapshot cannot be used", type->name,
                                                detail::PrintedKey(address).view(), reason));
  };
  if (memory.find(address) != ShardMemory::none) return reject("occurs twice");
  if (image.size() < sizeof(ArenaHeader) + type->first_block_bytes()) return reject("is truncated");

  const auto& header = frame_at<ActorHeader>(image.subspan(sizeof(ArenaHeader)));
  const std::uint64_t key_offset = key.empty() ? 0 : type->first_block_bytes() - sizeof key;
  const bool has_valid_key =
      key.empty() == type->keys.is_integer() && header.key_offset == key_offset &&
      (key.empty() ? header.type == address.type && header.key == address.key : header.address() == address);
  if (!has_valid_key || header.stopped != 0 || header.invocations == 0) return reject("has an invalid header");
  return address;
}

/// Loads one shard into its host, given the entries of its tables and of its actors.
using ShardLoader = std::function<Result<void>(ActorHost& host, std::uint32_t shard, const SnapshotArena& tables,
                                               std::span<const SnapshotArena> actors)>;

Result<void> load_shards(const SnapshotReader& snapshot, std::span<const std::unique_ptr<Executor>> executors,
                         const ShardLoader& load) {
  for (const auto& executor : executors) executor->host().actors().derived().begin_bulk_load();
  std::span<const SnapshotArena> rest = snapshot.arenas();
  for (std::uint32_t shard = 0; shard < snapshot.header().shard_count; ++shard) {
    ActorHost& host = executors[executors[0]->options().placement->executor_of(shard)]->host();
    const std::uint64_t count = snapshot.shards()[shard].arenas;
    if (auto loaded = load(host, shard, rest.front(), rest.subspan(1, count - 1)); !loaded) {
      if (!loaded.error().message.contains(snapshot.path())) loaded.error().message.insert(0, snapshot.path() + ": ");
      return loaded;
    }
    rest = rest.subspan(count);
  }
  for (const auto& executor : executors) executor->host().actors().derived().end_bulk_load();
  const JournalPosition position = position_of(snapshot.header());
  for (const auto& executor : executors) executor->resume(position, snapshot.header().last_break);
  return {};
}

/// Loads an in-memory snapshot without copying its arenas.
Result<void> take_arenas(SnapshotReader& snapshot, std::span<const std::unique_ptr<Executor>> executors) {
  constexpr std::size_t lookahead = 4;
  std::uint64_t total_bytes = 0;
  for (const SnapshotArena& arena : snapshot.arenas()) total_bytes += arena.image_bytes;
  SharedBuffers buffers(*snapshot.memory(), total_bytes);
  const auto load = [&](ActorHost& host, std::uint32_t shard, const SnapshotArena& tables,
                        std::span<const SnapshotArena> actors) -> Result<void> {
    LOCKSTEP_TRY(read_tables(snapshot, shard, tables, executors));
    ShardMemory& memory = host.actors().shard(shard).memory;
    memory.reserve(actors.size());
    for (std::size_t i = 0; i < actors.size(); ++i) {
      if (i + 2 * lookahead < actors.size()) {
        const SnapshotArena& near = actors[i + lookahead];
        const SnapshotArena& far = actors[i + 2 * lookahead];
        static_cast<void>(memory.prefetch_bucket({far.actor_type, 0, far.actor_key}));
        memory.prefetch_slot(memory.prefetch_bucket({near.actor_type, 0, near.actor_key}));
        buffers.prefetch(near.offset, near.image_bytes);
      }
      const SnapshotArena& arena = actors[i];
      LOCKSTEP_TRY(restore_actor(host, shard, {arena.actor_type, 0, arena.actor_key}, arena.image_bytes,
                                 buffers.take(arena.offset, arena.image_bytes)));
    }
    return {};
  };
  return load_shards(snapshot, executors, load);
}

}  // namespace

Result<void> restore_tables(Executor& executor, std::uint32_t shard, const TablesView& tables, const Digest& effects) {
  LOCKSTEP_TRY(executor.sessions().restore_sessions(tables.sessions));
  if (!executor.host().actors().owns(shard)) return {};
  if (shard != 0 && !tables.blocked.empty())
    return fail(ErrorCode::corrupt, fmt::format("shard {} lists blocked principals, which belong to shard 0", shard));
  if (shard == 0) executor.blocked().restore(tables.blocked);
  for (const Loss& loss : tables.losses) {
    if (loss.count == 0 || loss.first > loss.latest || loss.first.shard != shard || loss.latest.shard != shard)
      return fail(ErrorCode::corrupt, fmt::format("shard {} has an invalid entry in its list of lost messages", shard));
  }
  executor.host().lost_messages().restore(shard, tables.losses);
  executor.host().actors().shard(shard).effects = effects;
  for (const Envelope& message : tables.deferred) {
    if (message.shard != shard || message.origin >= executor.options().genesis.shards)
      return fail(ErrorCode::corrupt, fmt::format("a deferred message of shard {} names an invalid shard", shard));
  }
  executor.host().actors().shard(shard).deferred.assign(tables.deferred.rest.begin(), tables.deferred.rest.end());
  for (const SavedReply& saved : tables.replies)
    if (saved.state == RequestState::running)
      executor.router().restore_waiting({saved.requester, saved.request, shard});
  return executor.sessions().restore_replies(shard, tables.replies);
}

Result<void> restore_actor(ActorHost& host, std::uint32_t shard, const ShortAddress& expected,
                           std::uint64_t image_bytes, GrowingBuffer buffer) {
  ActorStore& store = host.actors();
  const Address address = LOCKSTEP_TRY(check_image(store, shard, expected, buffer.bytes().first(image_bytes)));

  const std::uint64_t capacity_bytes = store.application().actor(address.type)->arena_bytes;
  LOCKSTEP_TRY(store.shard(shard).memory.restore(address, capacity_bytes, image_bytes, std::move(buffer)));
  store.add_restored(address);
  return {};
}

Result<void> load_actor(ActorHost& host, std::uint32_t shard, std::uint32_t index, const ShortAddress& expected,
                        std::uint64_t image_bytes, GrowingBuffer buffer) {
  ActorStore& store = host.actors();
  const std::span<const std::byte> image = buffer.bytes().first(image_bytes);
  const Address address = LOCKSTEP_TRY(check_image(store, shard, expected, image));
  if (!Arena::is_image(image, store.application().actor(address.type)->arena_bytes))
    return fail(ErrorCode::corrupt, "the arena of an actor has an invalid header; the snapshot cannot be used");

  store.shard(shard).memory.load(index, address, std::move(buffer));
  store.add_restored(address);
  return {};
}

Result<void> load_snapshot(SnapshotReader& snapshot, std::span<const std::unique_ptr<Executor>> executors,
                           bool take_memory) {
  if (take_memory && snapshot.memory() != nullptr) return take_arenas(snapshot, executors);
  const auto load = [&](ActorHost& host, std::uint32_t shard, const SnapshotArena& tables,
                        std::span<const SnapshotArena> actors) -> Result<void> {
    LOCKSTEP_TRY(read_tables(snapshot, shard, tables, executors));
    host.actors().shard(shard).memory.reserve(actors.size());
    for (const SnapshotArena& arena : actors) {
      GrowingBuffer buffer(arena.image_bytes);
      LOCKSTEP_TRY(snapshot.read_image(arena, buffer.bytes().first(arena.image_bytes)));
      LOCKSTEP_TRY(
          restore_actor(host, shard, {arena.actor_type, 0, arena.actor_key}, arena.image_bytes, std::move(buffer)));
    }
    return {};
  };
  return load_shards(snapshot, executors, load);
}

Result<SnapshotImages> read_images(SnapshotReader& snapshot) {
  LOCKSTEP_TRY(snapshot.check_root());
  SnapshotImages images;
  images.reserve(snapshot.arenas().size());
  for (const SnapshotArena& arena : snapshot.arenas()) {
    const GrowingBuffer& buffer = images.emplace_back(arena.image_bytes);
    LOCKSTEP_TRY(snapshot.read_verified_image(arena, buffer.bytes().first(arena.image_bytes)));
  }
  return images;
}

Result<void> load_images(const SnapshotReader& snapshot, SnapshotImages images,
                         std::span<const std::unique_ptr<Executor>> executors) {
  auto next = std::make_move_iterator(images.begin());
  const auto load = [&](ActorHost& host, std::uint32_t shard, const SnapshotArena& tables,
                        std::span<const SnapshotArena> actors) -> Result<void> {
    const GrowingBuffer image = *next++;
    LOCKSTEP_TRY(load_tables(snapshot, shard, tables, image.bytes().first(tables.image_bytes), executors));
    host.actors().shard(shard).memory.reserve(actors.size());
    for (const SnapshotArena& arena : actors)
      LOCKSTEP_TRY(restore_actor(host, shard, {arena.actor_type, 0, arena.actor_key}, arena.image_bytes, *next++));
    return {};
  };
  return load_shards(snapshot, executors, load);
}

Result<void> load_without_actors(SnapshotReader& snapshot, std::span<const std::unique_ptr<Executor>> executors) {
  const Application& application = *executors[0]->options().application;
  const auto load = [&](ActorHost& host, std::uint32_t shard, const SnapshotArena& tables,
                        std::span<const SnapshotArena> actors) -> Result<void> {
    std::uint32_t count = 0;
    std::uint64_t bytes = 0;
    Digest digest;
    for (const SnapshotArena& arena : actors) {
      const ShortAddress actor{arena.actor_type, 0, arena.actor_key};
      if (application.actor(actor.type) == nullptr || shard_of(actor, snapshot.header().shard_count) != shard)
        return fail(ErrorCode::corrupt,
                    fmt::format("shard {} has an actor of an unknown type or of another shard", shard));
      bytes += arena.image_bytes;
      digest += shard_term(count++, arena.digest);
    }
    host.actors().shard(shard).memory.add_stored(count, bytes, digest);
    return read_tables(snapshot, shard, tables, executors);
  };
  return load_shards(snapshot, executors, load);
}

}  // namespace lockstep
