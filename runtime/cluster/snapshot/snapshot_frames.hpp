// SPDX-License-Identifier: Apache-2.0
#pragma once

/// SnapshotFrames: the bodies of those frames (peer_frames.hpp) by which a member that is too far behind is given a
/// snapshot. The offer is a message of the engine's; the file goes beside it, a piece at a time, as it is asked for.
///
///     install_request   InstallRequestBody, then the members as a control.Membership
///
///         0      8       16     24              32         96              100    112
///        +------+-------+------+---------------+----------+---------------+------+------------
///        | term | index | its  | members' index| manifest | members' bytes| zero | members ...
///        |      |       | term |               |   64     |               |      |
///        +------+-------+------+---------------+----------+---------------+------+------------
///
///     snapshot_fetch    SnapshotPiece: what is wanted of which file
///     snapshot_piece    SnapshotPiece, then its bytes; of length 0: the sender has that file no longer
///
///         0        16      24       32       36     48
///        +--------+-------+--------+--------+------+---------
///        | digest | index | offset | length | zero | bytes ...
///        +--------+-------+--------+--------+------+---------
///
/// Reading trusts nothing. Pure functions; any thread.

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>

#include "base/error.hpp"
#include "consensus/message.hpp"
#include "runtime/cluster/snapshot/snapshot_manifest.hpp"

namespace lockstep::cluster {

/// The most that is asked for at a time; small enough for heartbeats to get through between two of them.
inline constexpr std::uint32_t snapshot_piece_bytes = 64U << 10U;

struct InstallRequestBody {
  std::uint64_t term = 0;
  std::uint64_t index = 0;
  std::uint64_t index_term = 0;
  std::uint64_t members_index = 0;
  SnapshotManifest manifest;
  std::uint32_t members_bytes = 0;
  std::uint8_t zero[12] = {};
};
static_assert(sizeof(InstallRequestBody) == 112 && offsetof(InstallRequestBody, manifest) == 32);
static_assert(offsetof(InstallRequestBody, members_bytes) == 96);

struct SnapshotPiece {
  Digest digest;  ///< of the file, by its footer
  std::uint64_t index = 0;
  std::uint64_t offset = 0;
  std::uint32_t length = 0;
  std::uint8_t zero[12] = {};
};
static_assert(sizeof(SnapshotPiece) == 48 && offsetof(SnapshotPiece, index) == 16);
static_assert(offsetof(SnapshotPiece, offset) == 24 && offsetof(SnapshotPiece, length) == 32);

/// The body of an install_request; its manifest is one of this node's own.
[[nodiscard]] std::string encode(const consensus::InstallRequest& request);
[[nodiscard]] Result<consensus::InstallRequest> read_install_request(std::span<const std::byte> body);

/// `body` is all of a snapshot_fetch, or the beginning of a snapshot_piece, whose other bytes are its own.
[[nodiscard]] Result<SnapshotPiece> read_snapshot_fetch(std::span<const std::byte> body);
[[nodiscard]] Result<SnapshotPiece> read_snapshot_piece(std::span<const std::byte> body);

}  // namespace lockstep::cluster
