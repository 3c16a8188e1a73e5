// SPDX-License-Identifier: Apache-2.0
#pragma once

/// CatchUpReader supplies the batches of outgoing append requests. Recent batches come from memory. Older ones come
/// from the journal, through one reader per lagging peer. Reads are blocking. Runs on the replicator's thread.

#include <map>
#include <set>
#include <string>

#include "journal/disk/disk.hpp"
#include "journal/read/reader.hpp"
#include "runtime/cluster/repair/repair_responder.hpp"
#include "runtime/cluster/transport/peer_frames.hpp"
#include "runtime/core/batch_pool.hpp"
#include "runtime/sequencer/sequencer.hpp"

namespace lockstep::cluster {

class CatchUpReader final : private BatchSource {
 public:
  struct Parts {
    BatchPool& pool;
    const Sequencer& sequencer;
    Disk& disk;
    const std::string& directory;
    RepairResponder& repair;
  };

  explicit CatchUpReader(const Parts& parts) : parts_(parts) {}

  /// Returns the source of the batches for one message to `peer`. It is valid until the next call.
  [[nodiscard]] BatchSource& source_for(consensus::NodeId peer) {
    serving_ = peer;
    return *this;
  }
  /// Continues seeking the batch that each lagging peer needs. Reads little per call, so that Raft is not stalled.
  int advance();

 private:
  [[nodiscard]] Result<BatchView> batch(consensus::Index index, const consensus::Entry& entry) override;

  Parts parts_;
  std::map<consensus::NodeId, JournalReader> readers_;  ///< One reader per peer that needs batches from disk.
  std::set<consensus::NodeId> seeking_;                 ///< Peers whose reader is still seeking.
  consensus::NodeId serving_ = 0;                       ///< Recipient of the message being encoded.
};

}  // namespace lockstep::cluster
