// SPDX-License-Identifier: Apache-2.0
#include "cluster/recovery/batch_frames.hpp"

#include <cstring>
#include <utility>

namespace lockstep::cluster {

Result<BatchFetch> read_batch_fetch(std::span<const std::byte> body) {
  BatchFetch wanted;
  if (body.size() != sizeof wanted)
    return fail(ErrorCode::corrupt, "invalid peer frame: batch_fetch has the wrong length");
  std::memcpy(&wanted, body.data(), sizeof wanted);
  if (wanted.first == 0 || wanted.zero != 0 ||
      (wanted.flags & ~(batch_fetch_snapshot | batch_fetch_proven | batch_fetch_checkpoint | batch_fetch_state |
                        batch_fetch_save)) != 0)
    return fail(ErrorCode::corrupt, "invalid peer frame: malformed batch_fetch");
  return wanted;
}

bool BatchPieceWriter::add(const StoredBatch& batch) {
  if (body_.size() + entry_bytes(batch.batch.payload.size()) > max_body_) return false;
  write_entry(batch, body_);
  ++piece_.batches;
  return true;
}

std::string BatchPieceWriter::finish() {
  std::memcpy(body_.data(), &piece_, sizeof piece_);
  return std::move(body_);
}

Result<BatchPieceView> read_batch_piece(std::span<const std::byte> body) {
  BatchPieceView view;
  BatchPiece& piece = view.piece;
  if (body.size() < sizeof piece) return fail(ErrorCode::corrupt, "invalid peer frame: batch_piece is too short");
  std::memcpy(&piece, body.data(), sizeof piece);
  if (piece.first == 0 || piece.zero != 0 || (piece.flags & ~(batch_piece_intact | batch_piece_pruned)) != 0)
    return fail(ErrorCode::corrupt, "invalid peer frame: malformed batch_piece");
  view.batches = LOCKSTEP_TRY(read_entries(body.subspan(sizeof piece), piece.batches, piece.first));
  return view;
}

}  // namespace lockstep::cluster
