// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/snapshots/stored_actors.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <set>
#include <utility>

#include "lockstep/detail/actor_header.hpp"
#include "lockstep/detail/prefetch_line.hpp"
#include "lockstep/detail/timers.hpp"
#include "lockstep/manifest.hpp"
#include "runtime/core/genesis.hpp"

namespace lockstep {

static_assert(ImageIndexer::actor_header_at == sizeof(ArenaHeader));
static_assert(ImageIndexer::key_offset_at == sizeof(ArenaHeader) + offsetof(ActorHeader, key_offset));
static_assert(ImageIndexer::timer_slots_at == sizeof(ArenaHeader) + offsetof(ActorHeader, timer_slots));
static_assert(ImageIndexer::timer_capacity_at == sizeof(ArenaHeader) + offsetof(ActorHeader, timer_capacity));
static_assert(ImageIndexer::awaits_upgrade_at == sizeof(ArenaHeader) + offsetof(ActorHeader, awaits_upgrade));
static_assert(ImageIndexer::stored_key_bytes == sizeof(StringKey) && sizeof(ImageIndexer::Timer) == sizeof(TimerSlot));
static_assert(offsetof(ImageIndexer::Timer, deadline_ns) == offsetof(TimerSlot, deadline_ns));
static_assert(offsetof(ImageIndexer::Timer, period_ns) == offsetof(TimerSlot, period_ns));

// The author of a file knows its hash secret, so the table has another.
StoredActors::StoredActors(SnapshotReader reader) : reader_(std::move(reader)), hash_(generate_hash_secret()) {}

Result<StoredActors> StoredActors::open(SnapshotReader reader) {
  LOCKSTEP_TRY(reader.check_root());
  StoredActors actors(std::move(reader));
  if (actors.reader_.header().version < first_snapshot_version_with_wakeups)
    LOCKSTEP_TRY(actors.read_keys_from_images());
  const std::string& keys = actors.keys();
  for (std::size_t at = 0; at != keys.size(); at += 1U + static_cast<std::uint8_t>(keys[at]))
    actors.key_offsets_.push_back(at);
  LOCKSTEP_TRY(actors.build_buckets());
  return actors;
}

Result<void> StoredActors::read_keys_from_images() {
  const auto manifest = Manifest::decode(reader_.manifest());
  if (!manifest) return fail(ErrorCode::incompatible, fmt::format("{}: {}", reader_.path(), manifest.error()));
  std::set<std::uint32_t> with_strings;
  for (const auto& [name, state] : manifest->states())
    if (!manifest->keys(name).is_integer()) with_strings.insert(manifest->actor_id(name));
  if (with_strings.empty()) return {};
  for (const SnapshotArena& arena : reader_.arenas()) {
    StringKey key;
    if (with_strings.contains(arena.actor_type)) {
      ActorHeader header;
      LOCKSTEP_TRY(reader_.read_part(arena, sizeof(ArenaHeader), std::as_writable_bytes(std::span(&header, 1))));
      LOCKSTEP_TRY(reader_.read_part(arena, sizeof(ArenaHeader) + header.key_offset,
                                     std::as_writable_bytes(std::span(key.bytes))));
    }
    keys_of_images_.push_back(static_cast<char>(key.view().size()));
    keys_of_images_.append(key.view());
  }
  return {};
}

Result<void> StoredActors::build_buckets() {
  const std::size_t count = reader_.arenas().size();
  if (count > INT32_MAX)
    return fail(ErrorCode::incompatible, reader_.path() + ": has too many actors for this command");
  buckets_.resize(2 * count);
  const auto home_of = [this](std::size_t entry) -> const std::uint32_t& {
    const SnapshotArena& arena = reader_.arenas()[entry];
    return buckets_[home_bucket(arena.actor_key, arena.actor_type)];
  };
  for (std::uint32_t entry = 0; entry < count; ++entry) {
    // Prefetch the bucket of a later entry, and then the entry that it would be compared with.
    if (constexpr std::size_t distance = 8; entry + 2 * distance < count) {
      prefetch_line(&home_of(entry + 2 * distance));
      if (const std::uint32_t held = home_of(entry + distance); held != 0) prefetch_line(&reader_.arenas()[held - 1]);
    }
    const Address actor = address_of(entry);
    if (actor.type == 0) continue;
    if (!actor.string_key.empty() && Address::of(actor.type, actor.string_key) != actor)
      return fail(ErrorCode::corrupt,
                  reader_.path() + ": the key of an actor does not match its hash; use another snapshot");
    std::uint32_t& bucket = buckets_[bucket_of(actor)];
    if (bucket != 0) return corrupt(actor, "occurs twice");
    bucket = entry + 1;
  }
  return {};
}

Address StoredActors::address_of(std::size_t entry) const {
  const SnapshotArena& arena = reader_.arenas()[entry];
  if (entry >= key_offsets_.size()) return {arena.actor_type, 0, arena.actor_key};
  const char* const stored = &keys()[key_offsets_[entry]];
  return {arena.actor_type, 0, arena.actor_key, StringKey::of({stored + 1, static_cast<std::uint8_t>(stored[0])})};
}

std::size_t StoredActors::home_bucket(std::uint64_t key, std::uint32_t type) const {
  return hash_(key, type) * buckets_.size() >> 32U;
}

/// Returns the bucket that holds `actor`, or the empty one that would.
std::size_t StoredActors::bucket_of(const Address& actor) const {
  std::size_t bucket = home_bucket(actor.key, actor.type);
  while (buckets_[bucket] != 0 && address_of(buckets_[bucket] - 1) != actor) bucket = (bucket + 1) % buckets_.size();
  return bucket;
}

std::optional<std::size_t> StoredActors::find(const Address& actor) const {
  const std::uint32_t found = buckets_[bucket_of(actor)];
  if (found == 0) return std::nullopt;
  return found - 1;
}

ActorSummary StoredActors::summary_of(std::size_t entry) const {
  const SnapshotArena& arena = reader_.arenas()[entry];
  const bool may_have_timers = reader_.header().version < first_snapshot_version_with_wakeups ||
                               std::ranges::binary_search(reader_.wakeups(), entry, {}, &SnapshotWakeup::arena);
  return {address_of(entry), arena.image_bytes, arena.digest, may_have_timers};
}

void StoredActors::for_each(const std::function<void(const ActorSummary&)>& visit) const {
  for (std::size_t entry = 0; entry < reader_.arenas().size(); ++entry)
    if (reader_.arenas()[entry].actor_type != 0) visit(summary_of(entry));
}

Result<std::span<const std::byte>> StoredActors::read(const Address& actor) {
  image_.clear();
  if (const auto entry = find(actor)) {
    image_.resize(reader_.arenas()[*entry].image_bytes);
    LOCKSTEP_TRY(read(*entry, image_));
  }
  return std::span<const std::byte>(image_);
}

Result<void> StoredActors::read(std::size_t entry, std::span<std::byte> into) {
  const SnapshotArena& arena = reader_.arenas()[entry];
  const Address actor = address_of(entry);
  LOCKSTEP_TRY(reader_.read_image(arena, into));
  if (arena_digest(into) != arena.digest) return corrupt(actor, "does not match its hash");
  if (address_in(into) != actor) return corrupt(actor, "belongs to another actor");
  return {};
}

std::unexpected<Error> StoredActors::corrupt(const Address& actor, const char* defect) const {
  std::string type = std::to_string(actor.type);
  if (const auto manifest = Manifest::decode(reader_.manifest())) {
    for (const auto& [name, state] : manifest->states())
      if (manifest->actor_id(name) == actor.type) type = name;
  }
  return fail(
      ErrorCode::corrupt,
      fmt::format(
          "{}: the state of {}/{} {}; copy that file from a backup, or ask about a position after the next snapshot",
          reader_.path(), type, detail::PrintedKey(actor).view(), defect));
}

}  // namespace lockstep
