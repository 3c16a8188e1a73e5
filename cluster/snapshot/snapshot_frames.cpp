// SPDX-License-Identifier: Apache-2.0
#include "cluster/snapshot/snapshot_frames.hpp"

#include <algorithm>
#include <cstring>
#include <utility>

#include "cluster/log_entry.hpp"
#include "journal/format/format.hpp"
#include "lockstep/detail/assert.hpp"

namespace lockstep::cluster {

namespace {

std::unexpected<Error> invalid_snapshot_frame(const char* what) {
  return fail(ErrorCode::corrupt, what);
}

Result<SnapshotPiece> read_piece(std::span<const std::byte> body) {
  SnapshotPiece piece;
  if (body.size() < sizeof piece)
    return invalid_snapshot_frame("invalid peer frame: snapshot piece header is too short");
  std::memcpy(&piece, body.data(), sizeof piece);
  const bool aligned = piece.offset % disk_block_bytes == 0 && piece.length % disk_block_bytes == 0;
  if (piece.index == 0 || piece.length > snapshot_piece_bytes || !aligned || piece.rejected > 1 ||
      !std::ranges::all_of(piece.zero, [](std::uint8_t byte) { return byte == 0; }))
    return invalid_snapshot_frame("invalid peer frame: malformed snapshot piece header");
  return piece;
}

}  // namespace

std::string encode(const consensus::InstallRequest& request) {
  const consensus::SnapshotMark& mark = request.snapshot.mark;
  const auto manifest = decode_manifest(request.snapshot.manifest);
  LOCKSTEP_ASSERT(manifest.has_value(), "an offered snapshot must have a manifest");
  const std::vector<std::byte> members = encode(mark.membership);
  const InstallRequestBody body{request.term,
                                mark.index,
                                mark.term,
                                mark.membership_index,
                                *manifest,
                                static_cast<std::uint32_t>(members.size()),
                                {}};
  std::string bytes(reinterpret_cast<const char*>(&body), sizeof body);
  return bytes.append(reinterpret_cast<const char*>(members.data()), members.size());
}

Result<consensus::InstallRequest> read_install_request(std::span<const std::byte> bytes) {
  InstallRequestBody body;
  if (bytes.size() < sizeof body) return invalid_snapshot_frame("invalid peer frame: install_request is too short");
  std::memcpy(&body, bytes.data(), sizeof body);
  const SnapshotManifest& manifest = body.manifest;
  if (bytes.size() - sizeof body != body.members_bytes || body.members_bytes > log_base_members_bytes ||
      manifest.index != body.index || manifest.file_bytes == 0 || manifest.file_bytes % disk_block_bytes != 0 ||
      !std::ranges::all_of(body.zero, [](std::uint8_t byte) { return byte == 0; }))
    return invalid_snapshot_frame("invalid peer frame: malformed install_request");
  auto members = LOCKSTEP_TRY(decode_membership(bytes.subspan(sizeof body)));
  return consensus::InstallRequest{
      body.term, {{body.index, body.index_term, body.members_index, std::move(members)}, encode(manifest)}};
}

Result<SnapshotPiece> read_snapshot_fetch(std::span<const std::byte> body) {
  auto piece = read_piece(body);
  if (piece && (piece->length == 0 || body.size() != sizeof *piece))
    return invalid_snapshot_frame("invalid peer frame: malformed snapshot_fetch");
  return piece;
}

Result<SnapshotPiece> read_snapshot_piece(std::span<const std::byte> body) {
  auto piece = read_piece(body);
  if (piece && body.size() != sizeof *piece + piece->length)
    return invalid_snapshot_frame("invalid peer frame: snapshot_piece has the wrong length");
  return piece;
}

}  // namespace lockstep::cluster
