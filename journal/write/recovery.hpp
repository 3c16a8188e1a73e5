// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Recovery locks a data directory and finds the end of its journal. It waits for a killed process's in-flight writes,
/// syncs the files and verifies the segments before changing anything. It then increments the restart counter, removes
/// pruned and preallocated segments, and closes the last segment after its last valid batch. A pruned journal starts at
/// the first block of the oldest segment listed in the hard state.
///
/// A torn tail is truncated. Batches that the hard state or hash log records as durable must be present. If possibly
/// acknowledged data is corrupt, recovery fails with the file, offset and batch, and changes no file. An empty or
/// missing directory becomes a new journal. Single-threaded and blocking.

#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "journal/disk/directory_lock.hpp"
#include "journal/disk/disk.hpp"
#include "journal/format/format.hpp"
#include "journal/read/gaps.hpp"
#include "journal/read/tail_classification.hpp"
#include "journal/write/durability.hpp"
#include "journal/write/maintenance.hpp"
#include "journal/write/packing.hpp"
#include "journal/write/witness.hpp"

namespace lockstep {

struct RecoveryOptions {
  std::string directory;
  /// Expected cluster id. A new journal takes this id, or a random one if unset.
  std::optional<ClusterId> cluster_id = std::nullopt;
  std::optional<std::uint64_t> replica_id = std::nullopt;  ///< Expected replica id. If unset, a new journal gets 0.
  bool create = true;                                      ///< Create a missing journal instead of failing.
  bool accept_tail = false;                                ///< Drop a corrupt tail even if possibly acknowledged.
  /// Set for a cluster member, which can tolerate corruption because its peers hold copies. If a corrupt tail may have
  /// been acknowledged, recovery backs it up and truncates it. The member then stays in RecoveryState::recovering until
  /// JournalMaintenance::request_normal_state(). If data known to be acknowledged is corrupt, recovery leaves it in
  /// place and reports it in Recovered::gaps. The member then stays in RecoveryState::repairing until a later recovery
  /// finds the gaps filled.
  bool cluster = false;
  /// Set if this node joins a running cluster. A new journal then starts in RecoveryState::recovering, because an
  /// earlier node with the same id may have acknowledged batches that this node lacks.
  bool joins = false;
  /// Set by a node that will append to the journal: how it acknowledges batches. If a member ran with Durability::write
  /// and its Witness does not vouch for the journal, it enters RecoveryState::lost_unsynced.
  std::optional<Durability> durability = std::nullopt;
  std::uint64_t boot_id = 0;  ///< With `durability`: the Clock::boot_id() of the host.
  /// Called once the journal is verified, before recovery modifies any file. Returning an error aborts recovery.
  std::function<Result<void>(bool has_gaps)> before_changes = {};
  std::uint64_t seed = 0;  ///< Random seed. 0 uses std::random_device.
  /// Set during a live upgrade, when this process has just closed the journal and reopens it for the new release.
  /// Clients are waiting, so recovery scans only the last two used segments, and the writer starts with a small segment
  /// that is quick to preallocate.
  bool is_handover = false;
  /// Optional. Returns the first batch that the caller will read, and is called with the directory locked. Recovery
  /// then checks only the start of the earlier segments. If it finds any defect other than a torn tail, it scans
  /// everything.
  std::function<std::uint64_t(const HardState&)> first_needed = {};
  std::uint64_t old_segment_scan_bytes = 0;  ///< Those earlier segments are scanned anyway up to this total size.
};

struct Recovered {
  DirectoryLock lock;
  HardStateFile hard_state;  ///< Holds the cluster id, the replica id and the updated restart counter (incarnation).
  std::string directory;
  bool created = false;  ///< True if recover() created a new journal.
  JournalPosition position;
  std::uint64_t last_segment_id = 0;  ///< Id of the newest segment, or 0 if there is none.
  std::uint64_t last_nonce = 0;
  std::vector<std::uint64_t> schema_ids;
  std::vector<SegmentStart> segments;  ///< Id and first batch index of each segment in use.
  /// Corrupt ranges. Before writing, repair them with fill_gap() and call recover() again.
  std::vector<Gap> gaps;
  std::uint64_t seed = 0;  ///< Seed for the random ids (nonces) of new segments.
  bool is_handover = false;
  /// Scanned segments that still contain their padding. The writer may pack them later to save space.
  std::vector<SegmentUsage> unpacked = {};
  Witness witness = {};  ///< Open with Durability::write.
  /// If not 0, recovery has skipped old segments, which a reader from this batch on does not need. It does not exceed
  /// RecoveryOptions::first_needed.
  std::uint64_t scanned_from_index = 0;
};

/// Recovers the directory. `findings`, if given, receives every defect found, even if recovery fails.
[[nodiscard]] Result<Recovered> recover(Disk& disk, const RecoveryOptions& options,
                                        std::vector<Finding>* findings = nullptr);

}  // namespace lockstep
