// SPDX-License-Identifier: Apache-2.0
#include "runtime/upgrade/state_copy.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <map>

#include "base/state_digest.hpp"
#include "lockstep/detail/actor_header.hpp"
#include "lockstep/detail/assert.hpp"
#include "lockstep/detail/prefetch_line.hpp"
#include "runtime/apply/execution.hpp"
#include "runtime/executor/shard.hpp"

namespace lockstep {
namespace {

std::uint64_t hash_actor_header(const std::byte* image) {
  return xxh3_64(std::span(image + sizeof(ArenaHeader), sizeof(ActorHeader)));
}

/// Writes an image, and returns the hash of its ActorHeader.
Result<std::uint64_t> copy_whole_image(std::span<const std::byte> bytes, MemorySnapshot& to, std::uint64_t offset) {
  LOCKSTEP_TRY(to.write(offset, bytes));
  return bytes.size() < sizeof(ArenaHeader) + sizeof(ActorHeader) ? 0 : hash_actor_header(bytes.data());
}

bool is_unchanged(const ShardMemory& memory, std::uint32_t index, const Digest& digest, std::uint64_t header_hash) {
  constexpr std::uint32_t lookahead = 8;
  if (index + lookahead < memory.arena_count()) {
    const std::byte* const later = memory.buffer_of(index + lookahead).data() + sizeof(ArenaHeader);
    prefetch_line(later);
    prefetch_line(later + sizeof(ActorHeader) - 1);
  }
  return memory.digest_of(index) == digest && hash_actor_header(memory.buffer_of(index).data()) == header_hash;
}

/// Verifies an image and copies it to `offset`. Reads a large image in parts, so that it is in memory only once.
Result<std::uint64_t> copy_saved_image(SnapshotReader& file, const SnapshotArena& arena, std::vector<std::byte>& buffer,
                                       MemorySnapshot& to, std::uint64_t offset) {
  constexpr std::uint64_t part_bytes = 1U << 20U;
  if (arena.image_bytes <= part_bytes) {
    LOCKSTEP_TRY(file.read_verified_image(arena, buffer));
    return copy_whole_image(buffer, to, offset);
  }
  StateDigest digest;
  std::uint64_t header_hash = 0;
  digest.begin_arena(arena.image_bytes);
  for (std::uint64_t done = 0; done < arena.image_bytes; done += part_bytes) {
    buffer.resize(std::min(part_bytes, arena.image_bytes - done));
    LOCKSTEP_TRY(file.read_part(arena, done, buffer));
    if (done == 0) header_hash = hash_actor_header(buffer.data());
    digest.add_pages(buffer);
    LOCKSTEP_TRY(to.write(offset + done, buffer));
  }
  if (digest.end_arena(arena.actor_type) == arena.digest) return header_hash;
  return fail(ErrorCode::corrupt, fmt::format("{}: digest mismatch in the arena at offset {}; run the command again",
                                              file.path(), arena.offset));
}

}  // namespace

/// The results of one update so far.
struct StateCopy::Update {
  std::vector<SnapshotShard> shards;
  std::vector<Digest> shard_digests;  ///< Of the node's state.
  std::vector<PendingArena> pending;
  std::uint64_t arenas = 0;
};

Result<void> StateCopy::update(SnapshotReader& file) {
  std::vector<ShardSource> sources;
  std::vector<std::byte> buffer;
  const SnapshotArena* first = file.arenas().data();
  for (const SnapshotShard& shard : file.shards()) {
    const auto is_source_of = [first](std::size_t i, const Entry& entry) { return first[i].digest == entry.source; };
    const auto describe = [first](std::size_t i) { return first[i]; };
    const auto copy = [&, first](std::size_t i, std::uint64_t offset) {
      return copy_saved_image(file, first[i], buffer, snapshot_, offset);
    };
    sources.push_back({shard, is_source_of, describe, copy});
    first += shard.arenas;
  }
  return update_shards(file.header(), file.manifest(), sources);
}

Result<void> StateCopy::update(Execution& execution, const SnapshotHeader& header,
                               std::span<const std::byte> manifest) {
  const Genesis genesis = LOCKSTEP_TRY(decode_genesis(encoded_genesis_of(header)));
  std::vector<std::vector<SavedTables>> saved;
  for (std::uint32_t i = 0; i < execution.executors(); ++i) saved.push_back(save_tables(execution.executor(i).get()));
  std::vector<ShardSource> sources;
  for (std::uint32_t number = 0; number < genesis.shards; ++number) {
    const std::uint32_t executor = execution.placement().executor_of(number);
    Shard& shard = execution.host(executor).shard(number);
    shard.memory.digest();
    const ShardMemory* const memory = &shard.memory;
    const std::span<const std::byte> tables = saved[executor][number].image;
    const auto image_of = [=](std::size_t i) {
      return i == 0 ? tables : memory->image(static_cast<std::uint32_t>(i - 1));
    };
    const auto digest_of = [memory, of_tables = arena_digest(tables)](std::size_t i) {
      return i == 0 ? of_tables : memory->digest_of(static_cast<std::uint32_t>(i - 1));
    };
    const auto is_source_of = [memory](std::size_t i, const Entry& entry) {
      return is_unchanged(*memory, static_cast<std::uint32_t>(i - 1), entry.source, entry.header_hash);
    };
    const auto describe = [=](std::size_t i) {
      const ShortAddress owner = i == 0 ? ShortAddress{} : memory->short_owner_of(static_cast<std::uint32_t>(i - 1));
      return SnapshotArena{owner.type, 0, owner.key, image_of(i).size(), 0, digest_of(i)};
    };
    const auto copy = [this, image_of](std::size_t i, std::uint64_t offset) {
      return copy_whole_image(image_of(i), snapshot_, offset);
    };
    sources.push_back(
        {{shard.effects, memory->arena_count() + 1, saved[executor][number].digest}, is_source_of, describe, copy});
  }
  return update_shards(header, manifest, sources);
}

Result<void> StateCopy::update_shards(SnapshotHeader header, std::span<const std::byte> manifest,
                                      std::span<const ShardSource> sources) {
  LOCKSTEP_ASSERT(!awaits_result_, "keep_result() must precede the next update");
  awaits_result_ = true;
  LOCKSTEP_TRY(snapshot_.begin_update(result_));
  shards_.resize(sources.size());
  Update done;
  for (std::size_t i = 0; i < sources.size(); ++i) LOCKSTEP_TRY(update_shard(shards_[i], sources[i], done));
  copied_actors_ = done.pending.size() - sources.size();
  const Digest genesis = xxh3_128(encoded_genesis_of(header));
  if (state_root(genesis, done.shard_digests) != header.root)
    return fail(ErrorCode::corrupt, "cannot copy the state: the hashes of the actors do not match the state hash");

  LOCKSTEP_TRY(snapshot_.begin_table(header, done.shards));
  LOCKSTEP_TRY(write_entries());
  return snapshot_.end_table(header, manifest, done.pending);
}

Result<void> StateCopy::write_entries() {
  constexpr std::size_t entries_per_write = 4096;
  std::vector<SnapshotArena> part;
  for (const std::vector<Entry>& entries : shards_) {
    for (const Entry& entry : entries) {
      if (entry.stored.image_bytes != 0) part.push_back(entry.stored);
      if (part.size() < entries_per_write) continue;
      LOCKSTEP_TRY(snapshot_.add_entries(part));
      part.clear();
    }
  }
  return snapshot_.add_entries(part);
}

Result<void> StateCopy::update_shard(std::vector<Entry>& entries, const ShardSource& source, Update& update) {
  // Most actors keep their number. When one stops, the last actor of the shard takes that number.
  const std::size_t count = source.shard.arenas;
  std::vector<bool> is_current(count);
  std::map<std::pair<std::uint32_t, std::uint64_t>, Entry> displaced;
  const auto owner_of = [](const SnapshotArena& arena) { return std::pair(arena.actor_type, arena.actor_key); };
  for (std::size_t i = 1; i < entries.size(); ++i) {
    if (i < count && source.is_source_of(i, entries[i])) {
      is_current[i] = true;
    } else if (i >= count || owner_of(entries[i].stored) != owner_of(source.describe(i))) {
      displaced.emplace(owner_of(entries[i].stored), entries[i]);
      entries[i] = {};
    }
  }
  const std::size_t added = count - std::min(count, entries.size());
  LOCKSTEP_TRY(snapshot_.require_memory(added * (sizeof(Entry) + sizeof(SnapshotArena))));
  if (count > entries.capacity()) entries.reserve(count + count / 16);
  entries.resize(count);

  const std::uint64_t first_arena = update.arenas;
  Digest sum{source.shard.tables_digest, 0};
  for (std::size_t i = 0; i < count; ++i) {
    Entry& entry = entries[i];
    if (!is_current[i]) {
      const SnapshotArena arena = source.describe(i);
      if (const auto earlier = displaced.extract(owner_of(arena))) entry = earlier.mapped();
      if (i == 0 || !source.is_source_of(i, entry)) {
        LOCKSTEP_TRY(replace(entry, source, i));
        update.pending.push_back({update.arenas, entry.room_bytes});
      }
    }
    if (i != 0) sum += shard_term(i - 1, entry.source);
    if (entry.stored.image_bytes != 0) update.arenas += 1;
  }
  update.shards.push_back({source.shard.effects, update.arenas - first_arena, source.shard.tables_digest});
  update.shard_digests.push_back(sum);
  return {};
}

/// Copies an arena over the earlier result in `entry`, or else to the end of the snapshot.
Result<void> StateCopy::replace(Entry& entry, const ShardSource& source, std::size_t index) {
  if (is_cancelled_ != nullptr && is_cancelled_->load(std::memory_order_relaxed))
    return fail(ErrorCode::incomplete, "the upgrade was cancelled");
  SnapshotArena arena = source.describe(index);
  arena.offset = entry.stored.offset;
  if (MemorySnapshot::fits(arena.image_bytes, arena.offset, entry.room_bytes)) {
    LOCKSTEP_TRY(snapshot_.require_memory(arena.image_bytes - std::min(arena.image_bytes, entry.stored.image_bytes)));
  } else {
    snapshot_.discard(arena.offset, arena.offset + entry.room_bytes);
    arena.offset = LOCKSTEP_TRY(snapshot_.allocate(arena.image_bytes));
    entry.room_bytes = arena.image_bytes >= SharedMemory::min_mapped_bytes ? snapshot_.end_offset() - arena.offset : 0;
  }
  entry.stored = arena;
  entry.source = arena.digest;
  entry.header_hash = LOCKSTEP_TRY(source.copy(index, arena.offset));
  return snapshot_.write_zeros(arena.offset + arena.image_bytes,
                               arena.offset + MemorySnapshot::padded_bytes(arena.image_bytes));
}

Result<void> StateCopy::keep_result() {
  const MemorySnapshot::View view = LOCKSTEP_TRY(snapshot_.view());
  std::vector<std::pair<std::uint64_t, Entry*>> by_offset;
  by_offset.reserve(view.arenas.size());
  auto next = view.arenas.begin();
  for (std::vector<Entry>& entries : shards_) {
    for (Entry& entry : entries) {
      // A migration keeps the order of the actors, and removes only whole types.
      if (next == view.arenas.end() || next->actor_type != entry.stored.actor_type) {
        entry.stored.image_bytes = 0;
        entry.room_bytes = 0;
        continue;
      }
      entry.stored = *next;
      by_offset.emplace_back(next->offset, &entry);
      ++next;
    }
  }
  if (next != view.arenas.end() || !view.pending.empty())
    return fail(ErrorCode::incompatible,
                "the executable has not migrated the copy of the state; build it with the running version of lockstep");

  std::ranges::sort(by_offset, [](const auto& one, const auto& other) { return one.first > other.first; });
  std::uint64_t end = sizeof(SnapshotHeader) + view.header.image_bytes;
  for (const auto& [offset, entry] : by_offset) {
    entry->room_bytes = end - offset;
    snapshot_.discard(offset + entry->stored.image_bytes, end);
    end = offset;
  }
  snapshot_.discard(sizeof(SnapshotHeader), end);
  result_ = view.header;
  awaits_result_ = false;
  return {};
}

}  // namespace lockstep
