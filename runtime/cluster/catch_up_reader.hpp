// SPDX-License-Identifier: Apache-2.0
#pragma once

/// CatchUpReader supplies the batches of outgoing append requests. Recent batches come from memory. Older ones come
/// from the journal, through one reader per lagging peer. Reads are blocking. Runs on the replicator's thread.
///
/// A follower drops the batches for which it has no buffer, and Raft sends them again. Moving a journal reader backward
/// would reread the segment from its start. Each reader therefore keeps copies of the batches that it read last.

#include <deque>
#include <map>
#include <string>
#include <vector>

#include "journal/disk/disk.hpp"
#include "journal/read/reader.hpp"
#include "runtime/cluster/barrier_queue.hpp"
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
    const BarrierQueue& barriers;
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
  /// Moves each lagging peer's journal reader toward the batch that the peer needs. Reads only a small amount per call,
  /// so that Raft is not stalled.
  int advance();

 private:
  struct Copy {
    BatchHeader header;
    consensus::Term term = 0;
    std::vector<std::byte> payload;
  };
  struct Cursor {
    JournalReader reader;
    bool is_seeking = false;
    std::deque<Copy> recent = {};  ///< Copies of the batches read last, kept for resending.
  };

  [[nodiscard]] Result<Cursor*> cursor_near(consensus::Index index);
  [[nodiscard]] const Copy* read(Cursor& cursor, consensus::Index index);
  [[nodiscard]] Result<BatchView> batch(consensus::Index index, const consensus::Entry& entry) override;

  Parts parts_;
  std::map<consensus::NodeId, Cursor> cursors_;  ///< One for each peer that needs batches from disk.
  consensus::NodeId serving_ = 0;                ///< Recipient of the message being encoded.
};

}  // namespace lockstep::cluster
