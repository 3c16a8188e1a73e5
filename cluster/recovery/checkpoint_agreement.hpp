// SPDX-License-Identifier: Apache-2.0
#pragma once

/// CheckpointAgreement compares the members' state hashes at each checkpoint. Every member broadcasts its hashes and
/// decides independently, by a majority of all voters:
///
///     a majority matches this member        agreed; any diverged peer is reported
///     a majority agrees on another state    this member diverged and must stop executing
///     the others are fenced, or down        agreed, if fewer than half are down
///     a majority is no longer possible      undecided; this member must stop executing
///     otherwise                             pending
///
/// No clock or I/O. Single-threaded.

#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "cluster/consensus/entry.hpp"
#include "runtime/core/checkpoint.hpp"

namespace lockstep::cluster {

enum class Agreement : std::uint8_t {
  pending,
  agreed,
  other_differs,  ///< A peer's state differs from the majority's.
  self_differs,
  undecided,
};

struct AgreementVerdict {
  Agreement kind = Agreement::pending;
  std::uint64_t batch = 0;
  consensus::NodeId node = 0;  ///< The peer whose state differs, if `kind` is other_differs.
  /// The majority's state hashes, if `kind` is self_differs.
  std::optional<Checkpoint> majority = std::nullopt;
};

class CheckpointAgreement {
 public:
  /// Number of recent checkpoints whose hashes are kept. A member that lags by more checkpoints is not compared.
  static constexpr std::size_t kept = 256;

  CheckpointAgreement(consensus::NodeId self, std::vector<consensus::NodeId> voters)
      : self_(self), voters_(std::move(voters)) {}

  [[nodiscard]] consensus::NodeId self() const { return self_; }
  /// Replaces the voter set. The new set also applies to state hashes that were reported earlier.
  void set_voters(std::vector<consensus::NodeId> voters) { voters_ = std::move(voters); }
  /// Records whether a member is log-only. Such a member does not execute batches, so it reports no state hashes.
  void note_log_only(consensus::NodeId node, bool is_log_only);
  /// Records that a log-only member is fenced, until it is no longer log-only.
  void note_fenced(consensus::NodeId node) { fenced_nodes_.insert(node); }
  /// Sets the test for a peer that is not connected. By default, all peers are connected.
  void detect_down_with(std::function<bool(consensus::NodeId)> is_down) { is_down_ = std::move(is_down); }
  [[nodiscard]] bool is_log_only(consensus::NodeId node) const { return log_only_nodes_.contains(node); }
  /// Discards what `node` has reported about batches that this member has not reported itself.
  void forget_reports_ahead(consensus::NodeId node);
  /// Records a member's state hashes and ignores duplicates. Learners are compared but do not count toward a majority.
  /// Returns `pending` unless this report changes the outcome: a majority now agrees, no majority is possible any more,
  /// or another member is found to have diverged.
  [[nodiscard]] AgreementVerdict note(consensus::NodeId node, const Checkpoint& checkpoint);

  /// Returns the last batch at which this member's state hash matched the majority's, or 0.
  [[nodiscard]] std::uint64_t agreed_batch() const { return agreed_batch_; }
  /// Returns the peers whose state differs from the majority's, each with the batch index of its latest mismatch.
  [[nodiscard]] const std::map<consensus::NodeId, std::uint64_t>& differing() const { return differing_; }
  /// Returns a peer whose hashes at `batch` differ from this member's, or 0 if there is none. Prefers the peer whose
  /// hashes the most voters share.
  [[nodiscard]] consensus::NodeId differing_peer(std::uint64_t batch) const;
  /// Formats the checkpoints reported for `batch`, one line per member.
  [[nodiscard]] std::string describe(std::uint64_t batch) const;

 private:
  struct Batch {
    std::map<consensus::NodeId, Checkpoint> by_node;
    bool decided = false;
  };

  [[nodiscard]] bool is_voter(consensus::NodeId node) const;
  /// Counts the voters that reported `checkpoint`.
  [[nodiscard]] std::size_t count_equal(const Batch& batch, const Checkpoint& checkpoint) const;
  [[nodiscard]] bool is_majority(std::size_t count) const { return 2 * count > voters_.size(); }
  [[nodiscard]] bool is_unopposed(const Batch& batch, const Checkpoint& checkpoint) const;
  [[nodiscard]] AgreementVerdict evaluate(std::uint64_t number, Batch& batch, consensus::NodeId newest);
  void update_diverged(std::uint64_t number, const Batch& batch, const Checkpoint& majority);

  consensus::NodeId self_;
  std::vector<consensus::NodeId> voters_;
  std::map<std::uint64_t, Batch> batches_;
  std::map<consensus::NodeId, std::uint64_t> differing_;
  std::set<consensus::NodeId> log_only_nodes_;
  std::set<consensus::NodeId> fenced_nodes_;
  std::set<consensus::NodeId> unfenced_nodes_;  ///< They execute again after a divergence.
  std::function<bool(consensus::NodeId)> is_down_;
  std::uint64_t agreed_batch_ = 0;
};

}  // namespace lockstep::cluster
