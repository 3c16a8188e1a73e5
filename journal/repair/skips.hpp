// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A skip record (RecordKind::skip) lets an operator exclude an invocation that crashes the program. Its payload is the
/// InvocationId. The record comes after the invocation, so every replay must collect the skips first. A hard state flag
/// avoids this extra scan for journals without skips.
///
/// A cluster member must apply a skip before a leader can append the record. The member therefore also stores the skip
/// as an empty file, such as `skip-812.5.1` (runtime/cluster/skip_agreement.hpp).
///
/// All functions are stateless and blocking.

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"
#include "journal/format/invocation_id.hpp"
#include "journal/read/tail_classification.hpp"
#include "journal/write/writer.hpp"

namespace lockstep {

struct Skips {
  std::vector<InvocationId> all = {};         ///< Sorted.
  std::vector<InvocationId> unrecorded = {};  ///< Those that have a file, but no journal record yet.
  std::uint64_t first_batch = 1;              ///< The start of the journal. Files for earlier batches are ignored.
};

/// Returns the skipped invocations. `force_scan` scans even if hard_state_has_skips is unset. Use it if recover() has
/// not run, because a hard state restored from a backup may lack that flag.
[[nodiscard]] Result<Skips> read_skips(Disk& disk, const std::string& directory, bool force_scan = false);

/// Durably creates the file for a skip that a cluster has agreed on.
[[nodiscard]] Result<void> store_skip(Disk& disk, const std::string& directory, const InvocationId& id);

/// What a node has recorded about its earlier runs (runtime/executor/crash_markers.hpp).
struct CrashHistory {
  std::optional<InvocationId> poison = {};  ///< The invocation that repeatedly crashed the node.
  std::uint64_t executed_batch = 0;         ///< The last batch that the node is known to have completed.

  [[nodiscard]] bool has_executed(const InvocationId& id) const {
    return id.batch <= executed_batch || (poison && poison->shard == id.shard && id < *poison);
  }
  /// Fails unless `id` is `poison` and has never completed. Any other skip could change results that clients have seen.
  [[nodiscard]] Result<void> require_skippable(const std::string& directory, const InvocationId& id) const;
};

/// Skips invocation `id` by durably appending a record to the journal of a stopped standalone node. Returns that
/// record's sequence number. Its timestamp is the later of `now_ns` and the last timestamp.
///
/// Rejects an invocation that `history`, a state hash or a snapshot shows was executed. A rejection changes nothing.
/// Otherwise normal recovery runs first and reports to `findings`.
[[nodiscard]] Result<std::uint64_t> append_skip(Disk& disk, const std::string& directory, const InvocationId& id,
                                                const CrashHistory& history, std::int64_t now_ns,
                                                const JournalOptions& options = {},
                                                std::vector<Finding>* findings = nullptr);

}  // namespace lockstep
