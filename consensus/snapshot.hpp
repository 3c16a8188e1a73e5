// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Snapshot metadata: the log prefix that a snapshot covers, and a description of its files that Raft does not read.

#include "consensus/entry.hpp"

namespace lockstep::consensus {

struct SnapshotMark {
  Index index = 0;  ///< Index of the last entry that the snapshot covers. That entry is committed and applied.
  Term term = 0;    ///< Term of the last included entry.
  Index membership_index = 0;
  Membership membership;  ///< Membership in effect at `index`.

  friend bool operator==(const SnapshotMark&, const SnapshotMark&) = default;
};

struct Snapshot {
  SnapshotMark mark;
  std::vector<std::byte> manifest;  ///< Describes the files a peer must fetch.

  friend bool operator==(const Snapshot&, const Snapshot&) = default;
};

}  // namespace lockstep::consensus
