// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Turns a MemoryJournal into a data directory, as if a node had run it and shut down.

#include <algorithm>
#include <set>

#include "journal/format/block.hpp"
#include "journal/snapshot/snapshot_writer.hpp"
#include "journal/write/writer.hpp"
#include "replay/inline_replayer.hpp"
#include "replay/memory_journal.hpp"
#include "runtime/storage/checkpoint_agent.hpp"

namespace lockstep::testing {

inline Result<void> append_durably(JournalWriter& writer, const BatchView& batch) {
  AlignedBuffer buffer(batch.payload.size() + 1);
  std::ranges::copy(batch.payload, buffer.data());
  pad_for_journal(buffer.span(), batch.payload.size());
  for (bool appended = false; writer.durable_index() < batch.header->index; writer.poll(0)) {
    if (writer.failure()) return std::unexpected(*writer.failure());
    if (writer.out_of_space()) return std::unexpected(*writer.out_of_space());
    if (writer.can_append() && !std::exchange(appended, true))
      writer.append({batch.header, buffer.span().first(batch.payload.size())}, 0);
  }
  return {};
}

inline Result<void> write_snapshot(Disk& disk, const std::string& path, const Application& application,
                                   const Genesis& genesis, InlineReplayer& node) {
  const Checkpoint at = node.end();
  auto writer = LOCKSTEP_TRY(SnapshotWriter::create(disk, path, at.batch));
  for (std::uint32_t number = 0; number < genesis.shards; ++number) {
    Shard& shard = node.host(0).shard(number);
    writer.begin_shard(shard.effects);
    for (std::uint32_t i = 0; i < shard.memory().arena_count(); ++i) {
      const Address owner = i < Shard::own_arenas ? Address{.key = i} : shard.owner_of(i);
      writer.begin_arena(owner.type, owner.key, shard.memory().image(i).size());
      LOCKSTEP_TRY(writer.add_pages(shard.memory().image(i)));
    }
  }
  const std::vector<std::byte> encoded = encode(genesis);
  SnapshotHeader header{.checksum = {},
                        .cluster_id = LOCKSTEP_TRY(load_hard_state(disk, path)).cluster_id,
                        .index = at.batch,
                        .seq = at.seq,
                        .time_ns = at.time_ns,
                        .chain = at.chain,
                        .root = at.root,
                        .effects = at.effects,
                        .genesis_bytes = static_cast<std::uint32_t>(encoded.size())};
  std::memcpy(header.genesis, encoded.data(), encoded.size());
  LOCKSTEP_TRY(writer.seal(header, application.schema()));
  for (bool verified = false; !verified;) verified = LOCKSTEP_TRY(writer.verify());
  return writer.publish();
}

/// Uses small segments. A batch must not exceed 64 KiB.
inline Result<void> write_data_directory(Disk& disk, const std::string& path, const Application& application,
                                         const MemoryJournal& journal,
                                         const std::set<std::uint64_t>& snapshot_batches = {}) {
  auto recovered = LOCKSTEP_TRY(recover(disk, {.directory = path}));
  auto hashes = LOCKSTEP_TRY(HashLog::open(disk, path, recovered.hard_state.value().cluster_id, 0, 0));
  const JournalOptions options{.segment_bytes = 256 << 10, .max_batch_bytes = 64 << 10, .max_record_bytes = 32 << 10};
  const auto writer = LOCKSTEP_TRY(JournalWriter::open(disk, std::move(recovered), options, application.schema()));
  InlineReplayer node(application, journal.genesis(), {});
  for (std::size_t i = 0; i < journal.size(); ++i) {
    LOCKSTEP_TRY(append_durably(*writer, journal.batch(i)));
    node.run(journal.batch(i));
    if (snapshot_batches.contains(i + 1))
      LOCKSTEP_TRY(write_snapshot(disk, path, application, journal.genesis(), node));
  }
  for (const Checkpoint& checkpoint : node.checkpoints())
    LOCKSTEP_TRY(hashes.append(hash_entry(checkpoint, HashKind::checkpoint, true)));
  LOCKSTEP_TRY(hashes.append(hash_entry(node.end(), HashKind::closing, true)));
  return writer->close();
}

}  // namespace lockstep::testing
