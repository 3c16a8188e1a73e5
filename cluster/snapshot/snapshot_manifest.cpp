// SPDX-License-Identifier: Apache-2.0
#include "cluster/snapshot/snapshot_manifest.hpp"

#include <cstring>
#include <utility>

#include "cluster/log_entry.hpp"

namespace lockstep::cluster {

SnapshotManifest manifest_of(const SnapshotReader& snapshot) {
  const SnapshotHeader& header = snapshot.header();
  return {header.index, header.total_bytes, snapshot.digest(), header.chain, header.root};
}

std::optional<SnapshotManifest> manifest_of(const std::optional<SnapshotReader>& snapshot) {
  return snapshot ? std::optional(manifest_of(*snapshot)) : std::nullopt;
}

Result<SnapshotManifest> read_snapshot_manifest(Disk& disk, const std::string& path) {
  const SnapshotSummary summary = LOCKSTEP_TRY(read_snapshot_summary(disk, path));
  const SnapshotHeader& header = summary.header;
  return SnapshotManifest{header.index, header.total_bytes, summary.digest, header.chain, header.root};
}

std::vector<std::byte> encode(const SnapshotManifest& manifest) {
  const auto bytes = object_bytes(manifest);
  return {bytes.begin(), bytes.end()};
}

std::optional<SnapshotManifest> decode_manifest(std::span<const std::byte> bytes) {
  SnapshotManifest manifest;
  if (bytes.size() != sizeof manifest) return std::nullopt;
  std::memcpy(&manifest, bytes.data(), sizeof manifest);
  return manifest;
}

LogBase base_of(const consensus::SnapshotMark& mark) {
  return {mark.index, mark.term, mark.membership_index, encode(mark.membership)};
}

Result<consensus::SnapshotMark> mark_of(const LogBase& base) {
  auto members = LOCKSTEP_TRY(decode_membership(base.members));
  return consensus::SnapshotMark{base.index, base.term, base.members_index, std::move(members)};
}

}  // namespace lockstep::cluster
