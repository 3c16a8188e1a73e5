// SPDX-License-Identifier: Apache-2.0
#pragma once

/// RepairResponder sends batches to peers that are repairing corrupt journals. If a local read finds corruption, it
/// restarts this node to run JournalRepair. After a repair that discarded entries, it lets the node vote normally again
/// once the log has caught up.
///
/// Runs on the replicator's thread.

#include <atomic>
#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "cluster/consensus/entry.hpp"
#include "cluster/context.hpp"
#include "cluster/membership/membership_changer.hpp"
#include "cluster/recovery/batch_frames.hpp"
#include "cluster/snapshot/snapshot_transfer.hpp"
#include "journal/disk/disk.hpp"
#include "journal/read/reader.hpp"

namespace lockstep::cluster {

/// RepairSource serves verified batches from the local journal to peers that are repairing theirs. It keeps one reader
/// per peer for sequential requests. If the local journal is also corrupt, it serves the valid parts.
///
/// Reads are blocking. One thread at a time may ask for batches. Any thread may ask for none.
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

class RepairResponder {
 public:
  RepairResponder(Context& context, LeadershipTransfer& transfer, SnapshotTransfer& snapshots)
      : context_(context), transfer_(transfer), snapshots_(snapshots) {}

  /// Discards the cached readers. Must be called when the journal is truncated.
  void note_truncation() { source_ = make_source(); }
  /// Records a failed journal read. Ignores errors other than corruption.
  void note_read_error(const Error& error);
  /// Verifies the next part of the old segments that recovery has skipped, in the background. Queues them for packing.
  void verify_old_segments() {
    if (is_verification_wanted_.load(std::memory_order_relaxed)) extend_verification();
    if (old_segments_ != nullptr) start_verification_step();
  }
  /// Makes that verification cover all durable batches, and takes a snapshot. Call when another reader has met
  /// corruption. Thread-safe.
  void request_verification() { is_verification_wanted_.store(true, std::memory_order_relaxed); }
  /// Returns true if a segment has failed its last verification, or the node is reopening for a repair.
  /// Thread-safe.
  [[nodiscard]] bool is_journal_corrupt() const { return is_journal_corrupt_.load(std::memory_order_relaxed); }
  /// If a journal read has reported corruption, rescans the journal. If the scan confirms the corruption, restarts the
  /// node for repair. Does so only while another member is the leader, because a node under repair cannot vote.
  void reopen_if_corrupt();
  /// After this node has lost log entries, clears its `recovering` flag once it again holds every entry it may have
  /// acknowledged. Until then, polls the leader for its last index, which bounds the entries to recover.
  void poll_recovery();

  void on_batch_fetch(consensus::NodeId peer, const BatchFetch& wanted);
  void on_batch_piece(consensus::NodeId peer, const BatchPieceView& reply);

 private:
  /// The progress of verify_old_segments(). A background task owns it while it runs step().
  struct OldSegments {
    std::optional<JournalReader> reader;
    Result<bool> is_verified;
    SegmentUsage current;  ///< The newest segment that the reader has reached. It has no size if it is packed.
    std::vector<SegmentUsage> unpacked;  ///< The segments that the last step has finished.

    void count(const BatchView& batch);
    [[nodiscard]] Result<bool> step(Disk& disk, const std::string& directory, std::uint64_t end_index);
  };

  void extend_verification();
  void start_verification_step();
  void finish_verification_step();
  [[nodiscard]] std::shared_ptr<RepairSource> make_source() const {
    return std::make_shared<RepairSource>(context_.disk, context_.directory, context_.peers.max_body());
  }
  void postpone(std::string_view why);

  Context& context_;
  LeadershipTransfer& transfer_;
  SnapshotTransfer& snapshots_;
  std::shared_ptr<RepairSource> source_ = make_source();  ///< Shared with the background tasks that use it.
  std::shared_ptr<OldSegments> old_segments_ =
      context_.writer.scanned_from_index() != 0 ? std::make_shared<OldSegments>() : nullptr;
  std::uint64_t verification_end_ = context_.writer.scanned_from_index();  ///< The first batch that it leaves out.
  std::atomic<bool> is_verification_wanted_{false};                        // Relaxed: it publishes no data.
  std::uint64_t next_snapshot_ms_ = 0;  ///< Until then, a request for a verification causes no snapshot.
  std::optional<std::uint64_t> next_verification_ms_;
  std::optional<std::uint64_t> failed_with_oldest_;  ///< The oldest segment's ID when the last step failed, if it did.
  std::atomic<bool> is_journal_corrupt_{false};      // Relaxed: it publishes no data.
  bool is_scanning_ = false;
  bool is_corrupt_ = false;                     ///< A read of the journal has found corruption.
  std::uint64_t next_corruption_check_ms_ = 0;  ///< Earliest time for the next attempt to start a journal repair.
  std::uint64_t next_leader_query_ms_ = 0;      ///< When a recovering node next asks the leader for its last index.
};

}  // namespace lockstep::cluster
