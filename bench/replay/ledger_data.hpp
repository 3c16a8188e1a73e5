// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Builds the data directory for the recovery and replay benchmarks: a snapshot of 256 MiB of Ledger state, followed by
/// a journal.

#include <cstdint>
#include <string>
#include <vector>

namespace lockstep::bench {

struct SnapshotWritten {
  std::uint64_t bytes = 0;
  double seconds = 0;  ///< Time from requesting the snapshot until it was complete, under light load.
};

/// Creates a data directory: journals some messages, takes a snapshot, then appends `bytes` more to the journal.
SnapshotWritten make_journal(const std::string& directory, std::uint64_t bytes);

/// Returns the sorted paths of the segments and snapshots.
[[nodiscard]] std::vector<std::string> files_of(const std::string& directory);

/// Evicts the segments and snapshots from the page cache.
void drop_from_cache(const std::string& directory);

}  // namespace lockstep::bench
