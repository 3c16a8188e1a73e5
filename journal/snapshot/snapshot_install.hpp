// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Puts a snapshot that a cluster's member was given in the place of its journal: of a member that is too far behind.
/// The file has been fetched and verified as `install.snp`; then `install`, one page, says what is to become of it.
/// That page is the decision: once it is durable under its name the member goes on from the snapshot, whatever happens.
/// It is carried out while no writer is open, before the journal is judged, and again from its beginning after a crash:
///
///     install.snp becomes snap-*.snp ─▶ a sealed segment without batches behind all others ─▶ hard state: snapshot,
///     oldest segment, log base ─▶ other snapshots go ─▶ the page goes; older segments are removed by the start
///
/// Term, vote and identity stay, and so does the hash log: what it has is of the same history. Blocking; one thread.

#include <string>

#include "journal/format/log_base.hpp"

namespace lockstep {

inline constexpr std::uint64_t install_magic = magic("LKSTINST");
inline constexpr std::uint16_t install_version = 1;
inline constexpr const char* install_name = "install";
inline constexpr const char* install_snapshot_name = "install.snp";

///      0         16      24       26    28      32          48     56      72      88           96          100    104
///     +---------+-------+--------+-----+-------+-----------+------+-------+-------+------------+-----------+------+
///     | checksum| magic | version| zero| endian| cluster id| index| chain | digest| base index | base bytes| zero |
///     +---------+-------+--------+-----+-------+-----------+------+-------+-------+------------+-----------+------+
///     | base 2048 | zero |
///     +-----------+------+
///      104         2152  4096
struct InstallPage {
  Digest checksum;  ///< XXH3-128 of [16, 4096)
  std::uint64_t magic = install_magic;
  std::uint16_t version = install_version;
  std::uint16_t zero0 = 0;
  std::uint32_t endian = endian_marker;
  ClusterId cluster_id;
  std::uint64_t index = 0;         ///< the snapshot's batch
  Digest chain;                    ///< of the history, there
  Digest digest;                   ///< of the snapshot's file
  std::uint64_t config_index = 0;  ///< as the hard state is to have it, with what follows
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

/// Decides that the snapshot in install.snp, which is sound, durable and of this digest, is what the member goes on
/// from. `base` is of its batch. Durable when this returns.
[[nodiscard]] Result<void> decide_install(Disk& disk, const std::string& directory, const ClusterId& cluster,
                                          const Digest& chain, const Digest& digest, const LogBase& base);

/// Carries out what was decided; false when nothing was. What was fetched and not decided on is removed.
[[nodiscard]] Result<bool> carry_out_install(Disk& disk, const std::string& directory);

}  // namespace lockstep
