// SPDX-License-Identifier: Apache-2.0
#pragma once

/// RepairSource serves verified batches from the local journal to peers that are repairing theirs. It keeps one reader
/// per peer for sequential requests. If the local journal is also corrupt, it serves the valid parts.
///
/// Reads are blocking. One thread at a time may ask for batches. Any thread may ask for none.

#include <map>
#include <string>

#include "consensus/entry.hpp"
#include "journal/disk/disk.hpp"
#include "journal/read/reader.hpp"
#include "runtime/cluster/repair/batch_frames.hpp"

namespace lockstep::cluster {

class RepairSource {
 public:
  RepairSource(Disk& disk, std::string directory, std::size_t max_body)
      : disk_(disk), directory_(std::move(directory)), max_body_(max_body) {}

  /// Writes a reply with the `wanted` batches to `body`. The reply also reports `local_status`, the state of this
  /// node's log. Normally sends only committed batches. If the peer can verify uncommitted batches by their hash, sends
  /// batches up to index `end`. Returns an error on local corruption or a read failure; `body` is still a valid reply.
  [[nodiscard]] Result<void> take(consensus::NodeId peer, const BatchFetch& wanted, BatchPiece local_status,
                                  std::uint64_t end, std::string& body);
  /// Discards the cached readers. Must be called when the journal is truncated or rewritten.
  void forget() { readers_.clear(); }

 private:
  [[nodiscard]] Result<void> fill(consensus::NodeId peer, const BatchFetch& wanted, BatchPieceWriter& piece);

  Disk& disk_;
  std::string directory_;
  std::size_t max_body_;
  std::map<consensus::NodeId, JournalReader> readers_;  ///< One reader per peer, positioned after the last batch sent.
};

}  // namespace lockstep::cluster
