// SPDX-License-Identifier: Apache-2.0
#pragma once

/// ExampleSnapshot builds a small snapshot for tests that need no actors. Arena images are seeded random bytes.

#include <random>
#include <vector>

#include "journal/snapshot/snapshot_writer.hpp"

namespace lockstep {

struct ExampleSnapshot {
  struct Arena {
    std::uint64_t actor_key = 0;
    std::uint64_t image_bytes = 0;
    std::vector<std::byte> pages;  ///< The arena's contents.
  };
  std::vector<std::vector<Arena>> shards;
  SnapshotHeader header;

  /// `lengths[s][a]` is the size in bytes of arena a in shard s. `is_zero` selects the pages that hold only zeros.
  ExampleSnapshot(const JournalPosition& at, const ClusterId& cluster,
                  const std::vector<std::vector<std::uint64_t>>& lengths, std::uint64_t seed = 1,
                  bool (*is_zero)(std::uint64_t page) = nullptr) {
    std::mt19937_64 random(seed);
    for (const auto& shard : lengths) {
      shards.emplace_back();
      for (const std::uint64_t bytes : shard) {
        Arena arena{shards.back().size(), bytes, std::vector<std::byte>(bytes)};
        for (std::uint64_t i = 0; i < bytes; ++i)
          if (is_zero == nullptr || !is_zero(i / state_page_bytes)) arena.pages[i] = static_cast<std::byte>(random());
        shards.back().push_back(std::move(arena));
      }
    }
    header.cluster_id = cluster;
    header.index = at.index;
    header.seq = at.seq;
    header.time_ns = at.time_ns;
    header.chain = at.chain;
    header.genesis_bytes = 5;
    for (std::uint8_t i = 0; i < 5; ++i) header.genesis[i] = static_cast<std::uint8_t>(i + 1);
    update_hashes();
  }

  /// Call after a change to the arenas.
  void update_hashes() {
    StateDigest state;
    std::vector<Digest> effects;
    for (const auto& shard : shards) {
      for (const Arena& arena : shard) {
        state.begin_arena(arena.image_bytes);
        state.add_pages(arena.pages);
        static_cast<void>(state.end_arena(arena.actor_key == 0 ? 0 : 7));
      }
      effects.push_back(effects_of(effects.size()));
      state.end_shard(effects.size());
    }
    header.root = state_root(xxh3_128(std::as_bytes(std::span(header.genesis)).first(5)), state.shards());
    header.effects = effects_root(effects);
  }

  [[nodiscard]] static Digest effects_of(std::size_t shard) { return {shard + 100, shard + 200}; }

  /// Writes, verifies and publishes the snapshot. Does not update the hard state.
  [[nodiscard]] Result<void> write(Disk& disk, const std::string& directory) const {
    auto writer = LOCKSTEP_TRY(SnapshotWriter::create(disk, directory, header.index));
    for (std::size_t number = 0; number < shards.size(); ++number) {
      writer.begin_shard(effects_of(number), number + 1);
      for (const Arena& arena : shards[number]) {
        writer.begin_arena(arena.actor_key == 0 ? 0 : 7, arena.actor_key, arena.image_bytes);
        if (auto added = writer.add_pages(arena.pages); !added) return added;
      }
    }
    if (auto sealed = writer.seal(header); !sealed) return sealed;
    for (bool done = false; !done;) {
      done = LOCKSTEP_TRY(writer.verify());
    }
    return writer.publish();
  }
};

}  // namespace lockstep
