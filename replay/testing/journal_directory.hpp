// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Turns a MemoryJournal into a data directory, as if a node had run it and shut down.

#include <algorithm>
#include <set>

#include "journal/format/block.hpp"
#include "journal/write/writer.hpp"
#include "replay/core/replayer.hpp"
#include "replay/test_kit/inline_replayer.hpp"
#include "replay/test_kit/memory_journal.hpp"
#include "runtime/storage/checkpoint_agent.hpp"
#include "runtime/storage/snapshot_agent.hpp"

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
  const HardState state = LOCKSTEP_TRY(load_hard_state(disk, path));
  return save_shards(disk, path, node.all_executors(),
                     snapshot_header_of(node.end(), state.cluster_id, encode(genesis)), application);
}

/// Writes `journal`, its hash log and the requested snapshots to `path`, in small segments. A batch must not exceed 64
/// KiB.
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
