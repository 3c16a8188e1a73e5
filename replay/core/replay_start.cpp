// SPDX-License-Identifier: Apache-2.0
#include "replay/core/replay_start.hpp"

#include <algorithm>
#include <cstring>
#include <utility>

#include "base/log.hpp"
#include "lockstep/detail/actor_header.hpp"
#include "replay/core/replay.hpp"

namespace lockstep {
namespace {

Result<ReplayStart> start_after(SnapshotReader snapshot, SnapshotImages images = {}) {
  const Genesis genesis = LOCKSTEP_TRY(decode_genesis(snapshot.genesis()));
  const JournalPosition position = position_of(snapshot.header());
  return ReplayStart{genesis, std::move(snapshot), position, std::move(images)};
}

/// Verifies the shards' tables, which every replay needs.
Result<void> verify_without_actors(SnapshotReader& snapshot) {
  std::vector<std::byte> tables;
  for (const SnapshotArena& arena : snapshot.arenas())
    if (arena.actor_type == 0) LOCKSTEP_TRY(snapshot.read_verified_image(arena, tables));
  return {};
}

/// Returns the number of handlers that an entry of the snapshot has run. An actor that is not in memory counts as 1.
std::uint64_t handlers_of_entry(SnapshotReader& snapshot, const SnapshotImages& images, std::size_t entry) {
  constexpr std::size_t head_bytes = sizeof(ArenaHeader) + sizeof(ActorHeader);
  const SnapshotArena& arena = snapshot.arenas()[entry];
  if (arena.actor_type == 0 || arena.image_bytes < head_bytes) return 0;
  std::span<const std::byte> head;
  if (!images.empty()) {
    head = images[entry].bytes();
  } else if (snapshot.memory() != nullptr) {
    head = snapshot.page_at(arena.offset, head_bytes).value_or(head);
  }
  if (head.empty()) return 1;
  ActorHeader header;
  std::memcpy(&header, &head[sizeof(ArenaHeader)], sizeof header);
  return header.invocations;
}

}  // namespace

std::vector<std::uint64_t> ReplayStart::shard_loads(std::vector<std::uint64_t> measured) {
  std::vector<std::uint64_t> loads = std::move(measured);
  if (std::ranges::max(loads) == 0 && snapshot && snapshot->shards().size() == loads.size()) {
    std::size_t entry = 0;
    for (std::size_t shard = 0; shard < loads.size(); ++shard) {
      for (const std::size_t end = entry + snapshot->shards()[shard].arenas; entry < end; ++entry)
        loads[shard] += handlers_of_entry(*snapshot, images, entry);
    }
  }
  const std::uint64_t divisor = (std::ranges::max(loads) >> 20U) + 1;
  for (std::uint64_t& load : loads) load /= divisor;
  return loads;
}

Result<std::unique_ptr<Execution>> ReplayStart::execution(const Application& application, const Genesis& of,
                                                          Execution::Options options) {
  options.last_index = position.index;
  LOCKSTEP_TRY(Execution::require_capacity(application, of, options));
  auto made = std::make_unique<Execution>(application, of, options);
  if (!snapshot) return made;
  const auto take_images = [&] { return load_images(*snapshot, std::exchange(images, {}), made->all_executors()); };
  LOCKSTEP_TRY(images.empty() ? made->restore(*snapshot) : made->restore(*snapshot, take_images));
  return made;
}

Result<ReplayStart> find_replay_start(Disk& disk, const std::string& directory, std::uint64_t last_index,
                                      SnapshotUse use, ActorReading reading) {
  SnapshotImages images;
  SnapshotValidator validator;
  if (reading == ActorReading::defer) validator = verify_without_actors;
  if (reading == ActorReading::keep)
    validator = [&](SnapshotReader& snapshot) -> Result<void> {
      images.clear();
      images = LOCKSTEP_TRY(read_images(snapshot));
      return {};
    };
  auto choice = LOCKSTEP_TRY(choose_snapshot(disk, directory, last_index, use, validator));
  for (const std::string& why : choice.skip_reasons) log(LogLevel::warning, "snapshot", "skipped: {}", why);
  if (choice.snapshot) return start_after(std::move(*choice.snapshot), std::move(images));
  ReplayStart start;
  start.genesis = LOCKSTEP_TRY(read_genesis(disk, directory));
  return start;
}

Result<ReplayStart> start_from_snapshot(Disk& disk, const std::string& path) {
  auto snapshot = LOCKSTEP_TRY(SnapshotReader::open(disk, path));
  return start_after(std::move(snapshot));
}

}  // namespace lockstep
