// SPDX-License-Identifier: Apache-2.0
#pragma once

/// SnapshotManifest: what a member says of a snapshot that it offers to another: which file it is, so that it can be
/// fetched and known again, and what it holds. The engine carries it unread, an InstallRequest's frame as it is.
///
///      0       8            16             32      48      64
///     +-------+------------+--------------+-------+-------+
///     | index | file bytes | file's digest| chain | root  |
///     +-------+------------+--------------+-------+-------+
///
/// Values and pure functions; any thread.

#include <optional>
#include <span>
#include <vector>

#include "consensus/snapshot.hpp"
#include "journal/format/log_base.hpp"
#include "journal/snapshot/snapshot_reader.hpp"

namespace lockstep::cluster {

struct SnapshotManifest {
  std::uint64_t index = 0;
  std::uint64_t file_bytes = 0;
  Digest digest;  ///< the file's footer's checksum
  Digest chain;
  Digest root;

  friend bool operator==(const SnapshotManifest&, const SnapshotManifest&) = default;
};
static_assert(sizeof(SnapshotManifest) == 64 && std::has_unique_object_representations_v<SnapshotManifest>);
static_assert(offsetof(SnapshotManifest, file_bytes) == 8 && offsetof(SnapshotManifest, digest) == 16);
static_assert(offsetof(SnapshotManifest, chain) == 32 && offsetof(SnapshotManifest, root) == 48);

[[nodiscard]] SnapshotManifest manifest_of(const SnapshotReader& snapshot);

[[nodiscard]] std::vector<std::byte> encode(const SnapshotManifest& manifest);
/// Nothing of what is no manifest.
[[nodiscard]] std::optional<SnapshotManifest> decode_manifest(std::span<const std::byte> bytes);

/// A mark as the hard state keeps it, and back. An Error (corrupt) when its members cannot be read.
[[nodiscard]] LogBase base_of(const consensus::SnapshotMark& mark);
[[nodiscard]] Result<consensus::SnapshotMark> mark_of(const LogBase& base);

}  // namespace lockstep::cluster
