// SPDX-License-Identifier: Apache-2.0
#pragma once

/// BatchFrames: the bodies of those frames (peer_frames.hpp) by which a member whose journal is damaged is given what
/// it lacks. It asks for batches by their indexes, and knows by the chain whether what comes is what stood there.
///
///     batch_fetch       BatchFetch: the batches that are wanted; with last < first, only how the receiver stands. Who
///                       wants a snapshot besides is offered one by an install_request
///
///         0       8      16      20     24
///        +-------+------+-------+------+
///        | first | last | flags | zero |
///        +-------+------+-------+------+
///
///     batch_piece       BatchPiece, then as many batches, from the first one on, each as in an append_request
///
///         0       8           16      24           32        36      40
///        +-------+-----------+-------+------------+---------+-------+------+--------------------
///        | first | committed | term  | last index | batches | flags | zero | term 8, zero 8, ...
///        +-------+-----------+-------+------------+---------+-------+------+--------------------
///
/// Reading trusts nothing. Pure functions; any thread.

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "journal/format/stored_batch.hpp"
#include "runtime/cluster/transport/peer_frames.hpp"

namespace lockstep::cluster {

/// About what a sender puts into one frame; more only of a single batch that is larger. Small enough for heartbeats to
/// get through between two of them.
inline constexpr std::size_t batch_piece_bytes = 256U << 10U;

/// The sender cannot be helped by batches alone.
inline constexpr std::uint32_t batch_fetch_snapshot = 1;
/// The sender has the chain at `last`, and can tell what belongs there: also batches are wanted of which nobody knows
/// that they are committed.
inline constexpr std::uint32_t batch_fetch_proven = 2;

struct BatchFetch {
  std::uint64_t first = 0;
  std::uint64_t last = 0;
  std::uint32_t flags = 0;  ///< batch_fetch_…
  std::uint32_t zero = 0;
};
static_assert(sizeof(BatchFetch) == 24 && offsetof(BatchFetch, last) == 8 && offsetof(BatchFetch, flags) == 16);

/// The sender's own journal lacks nothing: what it calls committed is the history, also where it is another than the
/// receiver had.
inline constexpr std::uint32_t batch_piece_whole = 1;
/// The sender's journal begins behind what is wanted.
inline constexpr std::uint32_t batch_piece_pruned = 2;

struct BatchPiece {
  std::uint64_t first = 0;       ///< as it was wanted
  std::uint64_t committed = 0;   ///< up to where the sender knows its batches to be; others it gives for proof only
  std::uint64_t term = 0;        ///< in which the sender leads; 0: it does not
  std::uint64_t last_index = 0;  ///< of the log of who leads
  std::uint32_t batches = 0;
  std::uint32_t flags = 0;  ///< batch_piece_…
  std::uint64_t zero = 0;
};
static_assert(sizeof(BatchPiece) == 48 && offsetof(BatchPiece, committed) == 8 && offsetof(BatchPiece, term) == 16);
static_assert(offsetof(BatchPiece, last_index) == 24 && offsetof(BatchPiece, batches) == 32);
static_assert(offsetof(BatchPiece, flags) == 36 && offsetof(BatchPiece, zero) == 40);
static_assert(sizeof(BatchPiece) <= sizeof(AppendRequestBody), "the largest batch fits into a frame with either");

[[nodiscard]] Result<BatchFetch> read_batch_fetch(std::span<const std::byte> body);

/// A batch_piece's body, as it is put together.
class BatchPieceWriter {
 public:
  BatchPieceWriter(const BatchPiece& piece, std::size_t max_body) : piece_(piece), max_body_(max_body) {
    body_.assign(sizeof piece_, '\0');
  }
  [[nodiscard]] bool is_full() const { return body_.size() >= batch_piece_bytes; }
  /// False when the frame has no room for it.
  [[nodiscard]] bool add(const StoredBatch& batch);
  void report_corruption() { piece_.flags &= ~batch_piece_whole; }
  void say_pruned() { piece_.flags |= batch_piece_pruned; }
  [[nodiscard]] std::string finish();

 private:
  BatchPiece piece_;
  std::size_t max_body_;
  std::string body_;
};

/// As it came; the batches lie in the body, each is sound in itself, and they have the indexes from `first` on.
struct BatchPieceView {
  BatchPiece piece;
  std::vector<StoredBatch> batches;
};
/// `body` starts on a multiple of peer_body_alignment.
[[nodiscard]] Result<BatchPieceView> read_batch_piece(std::span<const std::byte> body);

}  // namespace lockstep::cluster
