// SPDX-License-Identifier: Apache-2.0
#pragma once

/// RepairSource: what a member gives of its own journal to one whose journal is damaged: batches, each verified as it
/// is read, so many at a time as a frame has room for. One that reads on is not begun with anew. Of a journal that is
/// damaged itself it gives what is sound.
///
/// Blocking reads; the thread that owns the Disk.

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

  /// The body of the answer to `peer`, in `body`. `standing` says how this node stands, and so what is given away; who
  /// can prove it is given what is not known to be committed, too, up to batch `end`. An Error when damage was met on
  /// the way, or the journal could not be read: the answer has what was sound, and is good.
  [[nodiscard]] Result<void> take(consensus::NodeId peer, const BatchFetch& wanted, BatchPiece standing,
                                  std::uint64_t end, std::string& body);
  /// Batches are taken back: whoever reads on begins anew.
  void forget() { readers_.clear(); }

 private:
  [[nodiscard]] Result<void> fill(consensus::NodeId peer, const BatchFetch& wanted, BatchPieceWriter& piece);

  Disk& disk_;
  std::string directory_;
  std::size_t max_body_;
  std::map<consensus::NodeId, JournalReader> readers_;  ///< each stands behind what its peer was given last
};

}  // namespace lockstep::cluster
