// SPDX-License-Identifier: Apache-2.0
#include "replay/core/replay_start.hpp"

#include "base/log.hpp"
#include "replay/core/replay.hpp"

namespace lockstep {
namespace {

Result<ReplayStart> start_after(SnapshotReader snapshot) {
  const Genesis genesis = LOCKSTEP_TRY(decode_genesis(snapshot.genesis()));
  const JournalPosition position = position_of(snapshot.header());
  return ReplayStart{genesis, std::move(snapshot), position};
}

}  // namespace

Result<std::unique_ptr<Execution>> ReplayStart::execution(const Application& application, const Genesis& of,
                                                          Execution::Options options) {
  options.last_index = position.index;
  LOCKSTEP_TRY(Execution::require_capacity(application, of, options));
  auto made = std::make_unique<Execution>(application, of, options);
  if (!snapshot) return made;
  LOCKSTEP_TRY(made->restore(*snapshot));
  return made;
}

Result<ReplayStart> find_replay_start(Disk& disk, const std::string& directory, std::uint64_t last_index,
                                      SnapshotUse use) {
  auto choice = LOCKSTEP_TRY(choose_snapshot(disk, directory, last_index, use));
  for (const std::string& why : choice.skip_reasons) log(LogLevel::warning, "snapshot", "skipped: {}", why);
  if (choice.snapshot) return start_after(std::move(*choice.snapshot));
  ReplayStart start;
  start.genesis = LOCKSTEP_TRY(read_genesis(disk, directory));
  return start;
}

Result<ReplayStart> start_from_snapshot(Disk& disk, const std::string& path) {
  auto snapshot = LOCKSTEP_TRY(SnapshotReader::open(disk, path));
  return start_after(std::move(snapshot));
}

}  // namespace lockstep
