// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A skip record in the journal excludes an invocation (one delivery of a message to an actor) that
/// crashes the program. The record is appended after the crashing batch, so a replay must scan for skip records before
/// it executes anything. A hard state flag avoids this scan if the journal has none.
///
/// A node must get past the crash before it can lead and append the record. Each node therefore first
/// stores the skip as an empty file, such as `skip-812.5.1` (runtime/cluster/skip_agreement.hpp).
///
/// All functions are stateless and blocking.

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"
#include "journal/format/invocation_id.hpp"

namespace lockstep {

struct Skips {
  std::vector<InvocationId> all = {};         ///< Every invocation to skip, sorted.
  std::vector<InvocationId> unrecorded = {};  ///< Skips stored as a `skip-*` file but not yet in the journal.
  std::uint64_t first_batch = 1;  ///< Oldest batch in the journal. `skip-*` files for older batches are ignored.
};

/// Returns the invocations to skip. `force_scan` scans the journal even if the hard
/// state records no skips. Set `force_scan` if recover() has not run, because a hard state restored from a backup may
/// predate the skips.
[[nodiscard]] Result<Skips> read_skips(Disk& disk, const std::string& directory, bool force_scan = false);

/// Durably creates the empty file `skip-<id>`, which records that the cluster agreed not to execute invocation `id`.
[[nodiscard]] Result<void> store_skip(Disk& disk, const std::string& directory, const InvocationId& id);

/// The crashes and execution progress that a node recorded in earlier runs (runtime/crash/crash_marker.hpp).
struct CrashHistory {
  std::optional<InvocationId> poison = {};  ///< The invocation that repeatedly crashed the node.
  std::uint64_t executed_batch = 0;         ///< The last batch that the node is known to have completed.
  std::vector<InvocationId> crashed = {};   ///< All invocations that have crashed the node.

  [[nodiscard]] bool has_executed(const InvocationId& id) const {
    return id.batch <= executed_batch || (poison && poison->shard == id.shard && id < *poison);
  }
  /// Fails unless invocation `id` repeatedly crashed the node and never completed. Skipping any other invocation could
  /// change results that clients have seen.
  [[nodiscard]] Result<void> require_skippable(const std::string& directory, const InvocationId& id) const;
};

/// Calls store_skip() for a stopped standalone node, which needs no peer's consent. The node appends the skip record
/// when it next starts. Fails without changing anything if `history`, a state hash or a snapshot shows that the
/// invocation was executed.
[[nodiscard]] Result<void> skip_offline(Disk& disk, const std::string& directory, const InvocationId& id,
                                        const CrashHistory& history);

}  // namespace lockstep
