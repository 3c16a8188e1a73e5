// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Replaces a lagging member's journal with a snapshot that was fetched and verified as `install.snp`. Writing the file
/// `install` commits the operation. The following steps then run before recovery, while no writer is open, and are
/// repeated after a crash:
///
///   1. Rename install.snp to snap-*.snp.
///   2. Create an empty, finished segment after all existing segments.
///   3. Store the snapshot, oldest segment and log compaction point in the hard state.
///   4. Remove the other snapshots, then `install`. Recovery removes the old segments.
///
/// The term, vote, identity and hash log are preserved. Blocking; single-threaded.

#include <string>

#include "journal/disk/disk.hpp"
#include "journal/format/hard_state.hpp"
#include "journal/format/snapshot_format.hpp"

namespace lockstep {

inline constexpr std::uint64_t install_magic = magic("LKSTINST");
inline constexpr std::uint16_t install_version = 1;
inline constexpr const char* install_name = "install";
inline constexpr const char* install_snapshot_name = "install.snp";

/// The `install` file, which describes a pending snapshot installation. The numbers are byte offsets, and "base" is the
/// new log compaction point.
///
///      0         16      24       26    28      32          48     56      72      88           96          100    104
///     +---------+-------+--------+-----+-------+-----------+------+-------+-------+------------+-----------+------+
///     | checksum| magic | version| zero| endian| cluster id| index| chain | digest| base index | base bytes| zero |
///     +---------+-------+--------+-----+-------+-----------+------+-------+-------+------------+-----------+------+
///     | base 2048 | zero |
///     +-----------+------+
///      104         2152  4096
struct InstallPage {
  Digest checksum;  ///< XXH3-128 of bytes [16, 4096).
  std::uint64_t magic = install_magic;
  std::uint16_t version = install_version;
  std::uint16_t zero0 = 0;
  std::uint32_t endian = endian_marker;
  ClusterId cluster_id;
  std::uint64_t index = 0;  ///< Last batch in the snapshot.
  Digest chain;             ///< Chain hash at `index`.
  Digest digest;            ///< Digest of the snapshot file.
  /// The next fields describe the last batch that log compaction discards: its index, its term and the cluster
  /// membership at that point. Together they encode a LogBase.
  std::uint64_t config_index = 0;
  std::uint32_t config_bytes = 0;
  std::uint32_t zero1 = 0;
  std::uint8_t config[2048] = {};
  std::uint8_t zero2[disk_block_bytes - 2152] = {};
};
static_assert(sizeof(InstallPage) == 4096 && alignof(InstallPage) == 8);
static_assert(offsetof(InstallPage, magic) == 16 && offsetof(InstallPage, version) == 24);
static_assert(offsetof(InstallPage, endian) == 28 && offsetof(InstallPage, cluster_id) == 32);
static_assert(offsetof(InstallPage, index) == 48 && offsetof(InstallPage, chain) == 56);
static_assert(offsetof(InstallPage, digest) == 72 && offsetof(InstallPage, config_index) == 88);
static_assert(offsetof(InstallPage, config_bytes) == 96 && offsetof(InstallPage, config) == 104);
static_assert(offsetof(InstallPage, zero2) == 2152);
static_assert(sizeof(InstallPage::config) == sizeof(HardState::config));

/// Commits to installing a fetched snapshot by durably writing the `install` file. install.snp must be verified,
/// durable and match `digest`. `base` must refer to the snapshot's last batch.
[[nodiscard]] Result<void> commit_install(Disk& disk, const std::string& directory, const ClusterId& cluster,
                                          const Digest& chain, const Digest& digest, const LogBase& base);

/// Installs the fetched snapshot if commit_install() completed. Otherwise removes leftover files and returns false.
[[nodiscard]] Result<bool> apply_pending_install(Disk& disk, const std::string& directory);

// A journal that starts from a snapshot begins with a segment that holds no batches, only the snapshot's position.

/// Durably creates the empty first segment of a journal that starts from `snapshot`. `segment_id` must exceed 1,
/// because readers assume that segment 1 starts at batch 1. Blocking.
[[nodiscard]] Result<void> make_sealed_start(Disk& disk, const std::string& directory, const SnapshotHeader& snapshot,
                                             std::uint64_t replica_id, std::uint64_t segment_id);

}  // namespace lockstep
