// SPDX-License-Identifier: Apache-2.0
#pragma once

/// SnapshotManifest describes a snapshot that the leader offers to a follower, so that the follower can download and
/// verify it. `chain` is the hash of the journal up to batch `index`, and `root` is the hash of the saved state. Raft
/// sends the manifest as opaque bytes in its InstallSnapshot message (install_request). Layout, with byte offsets:
///
///      0       8            16             32      48      64
///     +-------+------------+--------------+-------+-------+
///     | index | file bytes | file's digest| chain | root  |
///     +-------+------------+--------------+-------+-------+
///
/// Pure functions; thread-safe.

#include <optional>
#include <span>
#include <vector>

#include "cluster/consensus/message.hpp"
#include "journal/format/hard_state.hpp"
#include "journal/snapshot/snapshot_reader.hpp"

namespace lockstep::cluster {

struct SnapshotManifest {
  std::uint64_t index = 0;
  std::uint64_t file_bytes = 0;
  Digest digest;  ///< Checksum from the snapshot's footer.
  Digest chain;
  Digest root;

  friend bool operator==(const SnapshotManifest&, const SnapshotManifest&) = default;
};
static_assert(sizeof(SnapshotManifest) == 64 && std::has_unique_object_representations_v<SnapshotManifest>);
static_assert(offsetof(SnapshotManifest, file_bytes) == 8 && offsetof(SnapshotManifest, digest) == 16);
static_assert(offsetof(SnapshotManifest, chain) == 32 && offsetof(SnapshotManifest, root) == 48);

[[nodiscard]] SnapshotManifest manifest_of(const SnapshotReader& snapshot);
[[nodiscard]] std::optional<SnapshotManifest> manifest_of(const std::optional<SnapshotReader>& snapshot);
/// Reads only the ends of a snapshot file.
[[nodiscard]] Result<SnapshotManifest> read_snapshot_manifest(Disk& disk, const std::string& path);

[[nodiscard]] std::vector<std::byte> encode(const SnapshotManifest& manifest);
/// Returns nullopt if `bytes` has the wrong length.
[[nodiscard]] std::optional<SnapshotManifest> decode_manifest(std::span<const std::byte> bytes);

/// Convert a snapshot's Raft metadata (index, term and membership) to and from its form in the hard state. mark_of()
/// fails with `corrupt` on an invalid membership.
[[nodiscard]] LogBase base_of(const consensus::SnapshotMark& mark);
[[nodiscard]] Result<consensus::SnapshotMark> mark_of(const LogBase& base);

}  // namespace lockstep::cluster
