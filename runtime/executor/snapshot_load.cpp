// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/snapshot_load.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <map>

namespace lockstep {
namespace {

/// Returns true if an arena of an in-memory snapshot should be mapped instead of copied.
bool is_worth_mapping(const SnapshotReader& snapshot, const SnapshotArena& arena) {
  // Limit the number of mapped arenas. Each needs up to two mappings, and vm.max_map_count is 65,530 by default.
  constexpr std::uint64_t max_images = 16'384;
  return snapshot.memory() != nullptr && arena.actor_type != 0 &&
         arena.image_bytes >= std::max(SharedMemory::min_mapped_bytes, snapshot.header().image_bytes / max_images);
}

/// Frees the parts of an in-memory snapshot that are no longer needed after loading. Large arenas stay mapped from the
/// snapshot's shared memory, and small ones were copied out. Any mapping keeps the whole shared memory allocated, so
/// the ranges that were copied must be freed explicitly.
void discard_copied_images(const SnapshotReader& snapshot) {
  std::map<std::uint64_t, std::uint64_t> mapped;
  for (const SnapshotArena& arena : snapshot.arenas()) {
    if (is_worth_mapping(snapshot, arena)) mapped[arena.offset] = arena.offset + arena.image_bytes;
  }
  std::uint64_t gap = 0;
  for (const auto& [begin, end] : mapped) snapshot.memory()->discard(std::exchange(gap, end), begin);
  if (!mapped.empty()) snapshot.memory()->discard(gap, snapshot.header().total_bytes);
}

Result<void> load_tables(SnapshotReader& snapshot, std::uint32_t shard, const SnapshotArena& entry,
                         std::span<const std::unique_ptr<Executor>> executors) {
  std::vector<std::byte> image;
  LOCKSTEP_TRY(snapshot.read_verified_image(entry, image));
  const std::optional<TablesView> tables = entry.actor_type == 0 ? TablesView::of(image) : std::nullopt;
  if (!tables) return fail(ErrorCode::corrupt, fmt::format("the tables of shard {} are malformed", shard));
  for (const auto& executor : executors)
    LOCKSTEP_TRY(restore_tables(*executor, shard, *tables, snapshot.shards()[shard].effects));
  return {};
}

}  // namespace

Result<void> restore_tables(Executor& executor, std::uint32_t shard, const TablesView& tables, const Digest& effects) {
  LOCKSTEP_TRY(executor.sessions().restore_sessions(tables.sessions));
  if (!executor.host().owns(shard)) return {};
  if (shard != 0 && !tables.blocked.empty())
    return fail(ErrorCode::corrupt, fmt::format("shard {} lists blocked principals, which belong to shard 0", shard));
  if (shard == 0) executor.blocked().restore(tables.blocked);
  executor.host().shard(shard).effects = effects;
  for (const Envelope& message : tables.deferred) {
    if (message.shard != shard || message.origin >= executor.options().genesis.shards)
      return fail(ErrorCode::corrupt, fmt::format("a deferred message of shard {} names an invalid shard", shard));
  }
  executor.host().shard(shard).deferred.assign(tables.deferred.rest.begin(), tables.deferred.rest.end());
  for (const SavedReply& saved : tables.replies)
    if (saved.state == RequestState::running)
      executor.router().restore_waiting({saved.requester, saved.request, shard});
  return executor.sessions().restore_replies(shard, tables.replies);
}

Result<void> load_snapshot(SnapshotReader& snapshot, std::span<const std::unique_ptr<Executor>> executors,
                           bool take_memory) {
  std::size_t next = 0;
  for (std::uint32_t number = 0; number < snapshot.header().shard_count; ++number) {
    Executor& executor = *executors[executor_of(number, static_cast<std::uint32_t>(executors.size()))];
    const auto in_snapshot = [&](const Error& error) {
      return fail(error.code, fmt::format("{}: {}", snapshot.path(), error.message));
    };
    if (auto loaded = load_tables(snapshot, number, snapshot.arenas()[next++], executors); !loaded)
      return in_snapshot(loaded.error());
    for (std::uint64_t i = 1; i < snapshot.shards()[number].arenas; ++i) {
      const SnapshotArena& arena = snapshot.arenas()[next++];
      const bool is_mapped = take_memory && is_worth_mapping(snapshot, arena);
      auto buffer = is_mapped ? GrowingBuffer(*snapshot.memory(), arena.offset, arena.image_bytes)
                              : GrowingBuffer(arena.image_bytes);
      if (!is_mapped) LOCKSTEP_TRY(snapshot.read_image(arena, buffer.bytes().first(arena.image_bytes)));
      const ShortAddress actor{arena.actor_type, 0, arena.actor_key};
      if (auto restored = executor.host().restore_actor(number, actor, arena.image_bytes, std::move(buffer)); !restored)
        return in_snapshot(restored.error());
    }
  }
  if (take_memory) discard_copied_images(snapshot);
  const JournalPosition position = position_of(snapshot.header());
  for (const auto& executor : executors) executor->resume(position, snapshot.header().last_break);
  return {};
}

}  // namespace lockstep
