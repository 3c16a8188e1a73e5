// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Frame bodies for journal repair (see peer_frames.hpp). A member requests missing batches by index and verifies them
/// against its hash chain. The diagrams show byte offsets.
///
///     batch_fetch       BatchFetch: the requested range; last < first requests only the receiver's status.
///                       With batch_fetch_snapshot, the receiver also sends an install_request
///
///         0       8      16      20     24
///        +-------+------+-------+------+
///        | first | last | flags | zero |
///        +-------+------+-------+------+
///
///     batch_piece       BatchPiece, then `batches` entries from `first`, encoded as in an append_request
///
///         0       8           16      24           32        36      40
///        +-------+-----------+-------+------------+---------+-------+------+--------------------
///        | first | committed | term  | last index | batches | flags | zero | term 8, zero 8, ...
///        +-------+-----------+-------+------------+---------+-------+------+--------------------
///
/// Decoders validate all input. Pure functions; thread-safe.

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "cluster/transport/peer_frames.hpp"
#include "journal/format/batch.hpp"

namespace lockstep::cluster {

/// Soft limit on frame size, small enough not to delay heartbeats. No batch is added once a frame reaches it.
inline constexpr std::size_t batch_piece_bytes = 256U << 10U;

/// Flag in a request for batches (BatchFetch): the requesting member needs a snapshot.
inline constexpr std::uint32_t batch_fetch_snapshot = 1;
/// Flag: uncommitted batches may also be sent. The requester can verify them, because it knows the chain hash of batch
/// `last`.
inline constexpr std::uint32_t batch_fetch_proven = 2;
/// The requester wants to take a snapshot, which can start only at a checkpoint. An idle leader responds by appending
/// empty records until the log reaches the next checkpoint.
inline constexpr std::uint32_t batch_fetch_checkpoint = 4;
/// The requester is fenced, and needs a snapshot of batch `first` or a later one.
inline constexpr std::uint32_t batch_fetch_state = 8;
/// With batch_fetch_checkpoint: the checkpoint must save all hosted objects.
inline constexpr std::uint32_t batch_fetch_save = 16;

struct BatchFetch {
  std::uint64_t first = 0;
  std::uint64_t last = 0;
  std::uint32_t flags = 0;  ///< batch_fetch_* flags.
  std::uint32_t zero = 0;
};
static_assert(sizeof(BatchFetch) == 24 && offsetof(BatchFetch, last) == 8 && offsetof(BatchFetch, flags) == 16);

/// Flag of a BatchPiece: the sender's journal is intact, so its committed batches override conflicting batches on the
/// receiver.
inline constexpr std::uint32_t batch_piece_intact = 1;
/// Flag of a BatchPiece: the sender has pruned the requested batches.
inline constexpr std::uint32_t batch_piece_pruned = 2;

struct BatchPiece {
  std::uint64_t first = 0;       ///< First batch index, copied from the request.
  std::uint64_t committed = 0;   ///< The sender's commit index.
  std::uint64_t term = 0;        ///< The sender's term if it is the leader, otherwise 0.
  std::uint64_t last_index = 0;  ///< The sender's last log index if it is the leader.
  std::uint32_t batches = 0;
  std::uint32_t flags = 0;  ///< batch_piece_* flags.
  std::uint64_t zero = 0;
};
static_assert(sizeof(BatchPiece) == 48 && offsetof(BatchPiece, committed) == 8 && offsetof(BatchPiece, term) == 16);
static_assert(offsetof(BatchPiece, last_index) == 24 && offsetof(BatchPiece, batches) == 32);
static_assert(offsetof(BatchPiece, flags) == 36 && offsetof(BatchPiece, zero) == 40);
static_assert(sizeof(BatchPiece) <= sizeof(AppendRequestBody),
              "a batch that fits in an append request must also fit in a batch_piece frame");

[[nodiscard]] Result<BatchFetch> read_batch_fetch(std::span<const std::byte> body);

/// Builds the body of a batch_piece frame.
class BatchPieceWriter {
 public:
  BatchPieceWriter(const BatchPiece& piece, std::size_t max_body) : piece_(piece), max_body_(max_body) {
    body_.assign(sizeof piece_, '\0');
  }
  [[nodiscard]] bool is_full() const { return body_.size() >= batch_piece_bytes; }
  /// Returns false if the batch does not fit.
  [[nodiscard]] bool add(const StoredBatch& batch);
  void report_corruption() { piece_.flags &= ~batch_piece_intact; }
  void report_pruned() { piece_.flags |= batch_piece_pruned; }
  [[nodiscard]] std::string finish();

 private:
  BatchPiece piece_;
  std::size_t max_body_;
  std::string body_;
};

/// A decoded batch_piece frame, in which a peer sends batches for a journal repair. The batches point into the frame,
/// have valid checksums and have consecutive indexes from `piece.first`.
struct BatchPieceView {
  BatchPiece piece;
  std::vector<StoredBatch> batches;
};
/// Parses the batches that a peer sent for a journal repair. `body` must be aligned to peer_body_alignment.
[[nodiscard]] Result<BatchPieceView> read_batch_piece(std::span<const std::byte> body);

}  // namespace lockstep::cluster
