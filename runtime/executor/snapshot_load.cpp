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
  return snapshot.memory() != nullptr &&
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

}  // namespace

Result<void> load_snapshot(SnapshotReader& snapshot, std::span<const std::unique_ptr<Executor>> executors,
                           bool take_memory) {
  std::size_t next = 0;
  for (std::uint32_t number = 0; number < snapshot.header().shard_count; ++number) {
    Executor& executor = *executors[executor_of(number, static_cast<std::uint32_t>(executors.size()))];
    executor.restore_effects(number, snapshot.shards()[number].effects);
    for (std::uint64_t i = 0; i < snapshot.shards()[number].arenas; ++i) {
      const SnapshotArena& arena = snapshot.arenas()[next++];
      const bool is_mapped = take_memory && is_worth_mapping(snapshot, arena);
      auto buffer = is_mapped ? GrowingBuffer(*snapshot.memory(), arena.offset, arena.image_bytes)
                              : GrowingBuffer(arena.image_bytes);
      if (!is_mapped) LOCKSTEP_TRY(snapshot.read_image(arena, buffer.bytes().first(arena.image_bytes)));
      auto restored =
          executor.restore_arena(number, arena.actor_type, arena.actor_key, arena.image_bytes, std::move(buffer));
      if (!restored)
        return fail(restored.error().code, fmt::format("{}: {}", snapshot.path(), restored.error().message));
    }
  }
  if (take_memory) discard_copied_images(snapshot);
  const JournalPosition position = position_of(snapshot.header());
  for (const auto& executor : executors) executor->resume(position);
  return {};
}

}  // namespace lockstep
