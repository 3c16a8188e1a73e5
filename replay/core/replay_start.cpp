// SPDX-License-Identifier: Apache-2.0
#include "replay/core/replay_start.hpp"

#include "base/log.hpp"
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

}  // namespace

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
