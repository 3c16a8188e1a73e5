// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/snapshot_load.hpp"

#include <fmt/format.h>

namespace lockstep {

Result<void> load_snapshot(SnapshotReader& snapshot, std::span<const std::unique_ptr<Executor>> executors) {
  std::size_t next = 0;
  for (std::uint32_t number = 0; number < snapshot.header().shard_count; ++number) {
    Executor& executor = *executors[executor_of(number, static_cast<std::uint32_t>(executors.size()))];
    executor.restore_effects(number, snapshot.shards()[number].effects);
    for (std::uint64_t i = 0; i < snapshot.shards()[number].arenas; ++i) {
      const SnapshotArena& arena = snapshot.arenas()[next++];
      const auto fill = [&](std::span<std::byte> image) { return snapshot.read_image(arena, image); };
      auto restored = executor.restore_arena(number, arena.actor_type, arena.actor_key, arena.image_bytes, fill);
      if (!restored)
        return fail(restored.error().code, fmt::format("{}: {}", snapshot.path(), restored.error().message));
    }
  }
  const JournalPosition position = position_of(snapshot.header());
  for (const auto& executor : executors) executor->resume(position);
  return {};
}

}  // namespace lockstep
