// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Frame bodies for snapshot transfer (see peer_frames.hpp). The leader offers a snapshot with Raft's InstallSnapshot
/// message. The receiver then requests the file in pieces, outside the consensus engine. The diagrams show byte
/// offsets.
///
///     install_request   InstallRequestBody, then the members as a control.Membership
///
///         0      8       16     24              32         96              100    112
///        +------+-------+------+---------------+----------+---------------+------+------------
///        | term | index | its  | members' index| manifest | members' bytes| zero | members ...
///        |      |       | term |               |   64     |               |      |
///        +------+-------+------+---------------+----------+---------------+------+------------
///
///     snapshot_fetch    SnapshotPiece: the requested file and byte range
///     snapshot_piece    SnapshotPiece, then its bytes; length 0 if the sender no longer has the file
///
///         0        16      24       32       36         40     48
///        +--------+-------+--------+--------+----------+------+---------
///        | digest | index | offset | length | rejected | zero | bytes ...
///        +--------+-------+--------+--------+----------+------+---------
///
/// Decoders validate all input. Pure functions; thread-safe.

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>

#include "base/error.hpp"
#include "cluster/consensus/message.hpp"
#include "cluster/snapshot/snapshot_manifest.hpp"

namespace lockstep::cluster {

/// Maximum snapshot bytes per frame, small enough not to delay heartbeats.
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
  Digest digest;  ///< Checksum from the snapshot's footer.
  std::uint64_t index = 0;
  std::uint64_t offset = 0;
  std::uint32_t length = 0;
  /// If 1, this snapshot_fetch requests no data. It tells the snapshot's sender that the downloaded file was corrupt.
  std::uint32_t rejected = 0;
  std::uint8_t zero[8] = {};
};
static_assert(sizeof(SnapshotPiece) == 48 && offsetof(SnapshotPiece, index) == 16);
static_assert(offsetof(SnapshotPiece, offset) == 24 && offsetof(SnapshotPiece, length) == 32);
static_assert(offsetof(SnapshotPiece, rejected) == 36);

/// Encodes an install_request body. `request.snapshot.manifest` must hold an encoded SnapshotManifest.
[[nodiscard]] std::string encode(const consensus::InstallRequest& request);
[[nodiscard]] Result<consensus::InstallRequest> read_install_request(std::span<const std::byte> body);

/// These two functions decode the SnapshotPiece header at the start of `body` and check the body's length.
[[nodiscard]] Result<SnapshotPiece> read_snapshot_fetch(std::span<const std::byte> body);
[[nodiscard]] Result<SnapshotPiece> read_snapshot_piece(std::span<const std::byte> body);

}  // namespace lockstep::cluster
