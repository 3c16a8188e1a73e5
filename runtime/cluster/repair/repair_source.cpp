// SPDX-License-Identifier: Apache-2.0
#include "runtime/cluster/repair/repair_source.hpp"

#include <algorithm>
#include <optional>
#include <utility>

namespace lockstep::cluster {

namespace {

/// Returns the next valid batch, skipping corrupt blocks. Stores the first error in `first_error`.
std::optional<BatchView> next_valid(JournalReader& reader, std::optional<Error>& first_error) {
  for (;;) {
    const auto batch = reader.next();
    if (batch) return *batch;
    if (!first_error) first_error = batch.error();
    if (batch.error().code != ErrorCode::corrupt || !reader.skip_corruption().value_or(false)) return std::nullopt;
  }
}

}  // namespace

Result<void> RepairSource::take(consensus::NodeId peer, const BatchFetch& wanted, BatchPiece local_status,
                                std::uint64_t end, std::string& body) {
  local_status.first = wanted.first;
  BatchPieceWriter piece(local_status, max_body_);
  const bool is_proven = (wanted.flags & batch_fetch_proven) != 0;
  const BatchFetch given{wanted.first, std::min(wanted.last, is_proven ? end : local_status.committed)};
  auto filled = given.last < given.first ? Result<void>{} : fill(peer, given, piece);
  if (!filled && filled.error().code == ErrorCode::incomplete) {
    piece.report_pruned();
    filled = {};
  }
  body = piece.finish();
  return filled;
}

Result<void> RepairSource::fill(consensus::NodeId peer, const BatchFetch& wanted, BatchPieceWriter& piece) {
  auto reader = readers_.find(peer);
  if (reader == readers_.end() || reader->second.position().index + 1 != wanted.first) {
    auto opened = LOCKSTEP_TRY(JournalReader::open(disk_, directory_, wanted.first));
    reader = readers_.insert_or_assign(peer, std::move(opened)).first;
  }
  std::optional<Error> first_error;
  for (std::uint64_t index = wanted.first; index <= wanted.last && !piece.is_full(); ++index) {
    const auto batch = next_valid(reader->second, first_error);
    if (const auto corruption_ahead = reader->second.corruption_ahead()) {
      if (!first_error) first_error = corruption_ahead;
      piece.report_corruption();
    }
    const bool fits = batch && batch->header->index == index && piece.add({*batch, reader->second.term()});
    if (fits) continue;
    readers_.erase(reader);
    break;
  }
  return first_error ? std::unexpected(*first_error) : Result<void>{};
}

}  // namespace lockstep::cluster
