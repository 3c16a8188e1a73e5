// SPDX-License-Identifier: Apache-2.0
#include "replay/state/save_snapshot.hpp"

#include <fmt/format.h>

#include "journal/snapshot/snapshot_writer.hpp"
#include "runtime/storage/snapshot_agent.hpp"

namespace lockstep {
namespace {

Result<void> save_shard(const Shard& shard, const SavedTables& tables, SnapshotWriter& writer) {
  writer.begin_shard(shard.effects, tables.digest);
  writer.begin_arena(0, 0, tables.image.size());
  LOCKSTEP_TRY(writer.add_pages(tables.image));
  for (std::uint32_t i = 0; i < shard.memory.arena_count(); ++i) {
    writer.begin_arena(shard.memory.owner_of(i).type, shard.memory.owner_of(i).key, shard.memory.image(i).size());
    LOCKSTEP_TRY(writer.add_pages(shard.memory.image(i)));
  }
  return {};
}

}  // namespace

Result<void> save_shards(Disk& disk, const std::string& to, std::span<const std::unique_ptr<Executor>> executors,
                         const SnapshotHeader& header, const Application& application) {
  auto writer = LOCKSTEP_TRY(SnapshotWriter::create(disk, to, header.index));
  std::vector<std::vector<SavedTables>> saved;
  for (const auto& executor : executors) saved.push_back(executor->save_tables());
  for (std::uint32_t number = 0; number < saved[0].size(); ++number) {
    const std::uint32_t owner = executor_of(number, static_cast<std::uint32_t>(executors.size()));
    LOCKSTEP_TRY(save_shard(executors[owner]->host().shard(number), saved[owner][number], writer));
  }
  LOCKSTEP_TRY(writer.seal(header, application.schema()));
  for (bool verified = false; !verified;) verified = LOCKSTEP_TRY(writer.verify());
  return writer.publish();
}

Result<void> save_snapshot(Replayer& replayer, const std::string& to) {
  Disk& disk = replayer.directory().disk();
  const HardState state = LOCKSTEP_TRY(load_hard_state(disk, replayer.directory().path()));
  const SnapshotHeader header = snapshot_header_of(replayer.hashes(), state.cluster_id, encode(replayer.genesis()));
  return save_shards(disk, to, replayer.execution().all_executors(), header, replayer.application());
}

Result<std::uint64_t> save_snapshot_before(const DataDirectory& from, const Application& application, std::uint64_t seq,
                                           const std::string& to, ReplayerOptions options) {
  const Position position = LOCKSTEP_TRY(from.at_seq(seq));
  const std::uint64_t batch = position.batch - 1;
  if (batch == 0)
    return fail(ErrorCode::usage, fmt::format("seq {} is in the first batch, which needs no snapshot", seq));
  const Position before = LOCKSTEP_TRY(from.after_batch(batch));
  const auto replayer = LOCKSTEP_TRY(Replayer::open(from, application, batch, std::move(options)));
  LOCKSTEP_TRY(replayer->run_to(before));
  LOCKSTEP_TRY(save_snapshot(*replayer, to));
  const Verification verification = LOCKSTEP_TRY(replayer->verify());
  if (verification.verdict == Verification::Verdict::equal) return batch;
  return fail(
      verification.verdict == Verification::Verdict::diverged ? ErrorCode::diverged : ErrorCode::incomplete,
      fmt::format("{}: cannot confirm that the node held the replayed state: {}; use the build that the node ran, "
                  "or start from an existing snapshot",
                  from.path(), verification.reason));
}

}  // namespace lockstep
