// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Turns a MemoryJournal into a data directory, as if a node had run it and shut down.

#include <set>

#include "replay/core/replayer.hpp"
#include "runtime/storage/checkpoint_agent.hpp"
#include "runtime/storage/snapshot_agent.hpp"
#include "test_kit/journal_recorder.hpp"
#include "test_kit/memory_journal.hpp"

namespace lockstep::testing {

/// Writes `journal`, its hash log and the requested snapshots to `path`, in small segments. A batch must not exceed 64
/// KiB.
inline Result<void> write_data_directory(Disk& disk, const std::string& path, const Application& application,
                                         const MemoryJournal& journal,
                                         const std::set<std::uint64_t>& snapshot_batches = {}) {
  InlineReplayer node(application, journal.genesis(), {});
  auto recorder = LOCKSTEP_TRY(JournalRecorder::create(disk, path, application, journal.genesis(), node, 64 << 10));
  for (std::size_t i = 0; i < journal.size(); ++i) {
    LOCKSTEP_TRY(recorder.append(journal.batch(i)));
    node.run(journal.batch(i));
    if (snapshot_batches.contains(i + 1)) LOCKSTEP_TRY(recorder.add_snapshot());
  }
  return recorder.finish();
}

}  // namespace lockstep::testing
