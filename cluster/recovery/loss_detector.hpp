// SPDX-License-Identifier: Apache-2.0
#pragma once

/// LossDetector notices that this member's data directory was erased or restored from an old copy.
///
/// Each member records, for every member, the highest committed index that the latter has stored. Raft never removes a
/// committed entry, so a log that ends before its recorded index has lost data. Members exchange these indexes before
/// any Raft message. They also keep them in the hard state, so that a loss is detected even after leader changes and
/// restarts. After a loss, the member neither votes nor campaigns until a leader has sent it the missing entries.
///
/// A leader appends a batch whenever a peer connects. The peer's recorded index thus grows each time it runs, so that a
/// restored backup is detected even in an idle cluster.
///
/// Erased members that still have `bootstrap` set look like a new cluster to each other. A member therefore starts the
/// first election only after every initial member has reported its indexes.
///
/// Runs on the replicator's thread.

#include <cstdint>
#include <set>
#include <utility>

#include "cluster/context.hpp"

namespace lockstep::cluster {

class LossDetector {
 public:
  LossDetector(Context& context, const consensus::StoredState& stored)
      : context_(context),
        founding_index_(founding_index_of(stored)),
        acknowledged_(context.writer.hard_state().acknowledged),
        resumed_after_index_(context.writer.hard_state().resumed_after_index) {
    if (resumed_after_index_ != 0) log_own_loss();
  }

  /// Merges a peer's report of how far each member has stored the log. Keeps the higher index for each member.
  void merge(consensus::NodeId peer, const AcknowledgedIndexes& reported);
  /// Updates each member's acknowledged index from the Raft engine. Then checks that this member's log still reaches
  /// its own acknowledged index. The engine must be started.
  void update();
  /// Asks the journal writer to persist each member's acknowledged index. Call periodically.
  void store();
  void on_connected();
  /// Returns true if a peer has connected since the last call. A leader must then append a batch, so that the peer's
  /// log grows beyond any earlier backup of it. If such a backup is restored, the missing batch reveals the loss.
  [[nodiscard]] bool take_batch_request() { return std::exchange(wants_batch_, false); }

  [[nodiscard]] const AcknowledgedIndexes& acknowledged() const { return acknowledged_; }
  /// Returns true from the detection of a loss until the member has caught up with a leader.
  [[nodiscard]] bool has_lost_batches() const { return has_lost_batches_; }
  /// Returns true if this member lost batches that it had acknowledged, and has not yet stored them all again.
  [[nodiscard]] bool lacks_batches() const {
    return has_lost_batches_ && context_.engine.status().durable_index < acknowledged_[context_.self];
  }
  /// Returns true if this member's data may have been erased: its log has only the first batch, and the cluster is not
  /// known to be new. The member must then not start an election.
  [[nodiscard]] bool may_be_erased() const;
  /// Logs it if this member has been elected although acknowledged batches may be lost.
  void report_possible_loss();
  /// Records that a peer has committed batch `index`, which the cluster's log lacks.
  void note_lost_batch(consensus::NodeId peer, consensus::Index index);
  /// Returns the batch after which the cluster may have lost acknowledged batches, or 0.
  [[nodiscard]] consensus::Index resumed_after_index() const { return resumed_after_index_; }
  /// Returns true, and stops this member, if a leader's request contradicts a committed batch.
  [[nodiscard]] bool reveals_loss(const consensus::AppendRequest& request);

 private:
  [[nodiscard]] static consensus::Index founding_index_of(const consensus::StoredState& stored);
  [[nodiscard]] consensus::Index synced_index_of(consensus::NodeId node) const;
  [[nodiscard]] consensus::NodeId awaited_member() const;
  [[nodiscard]] bool is_loss_explained() const;
  void log_awaited_member();
  void check_own_log();
  void log_own_loss() const;

  Context& context_;
  const consensus::Index founding_index_;  ///< The end of the log with which each initial member starts.
  consensus::Index reported_resumption_ = 0;
  AcknowledgedIndexes acknowledged_;
  consensus::Index resumed_after_index_;
  std::set<consensus::NodeId> reporters_;
  std::uint64_t next_warning_ms_ = 0;
  bool has_lost_batches_ = false;
  bool wants_batch_ = false;
  std::uint64_t connected_ms_ = 0;  ///< When a peer last connected.
  std::uint64_t next_store_ms_ = 0;
};

}  // namespace lockstep::cluster
