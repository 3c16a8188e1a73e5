// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Every change of results that clients may have seen is a *break* (journal/format/history_break.hpp), and the batches
/// after it are a new *epoch*. A confirmed skip is a break, and so is the choice of a state with other results.
///
/// The invariants:
///
/// * A break is one committed record. A member changes its state for a break only after that commit.
/// * No client is served between the range of a break and its record. Every served hash up to the end of the range is
///   therefore of an earlier epoch, and members compare only the hashes after it.
/// * A fenced member of an earlier epoch fetches the leader's state by itself, unless it holds results that it has
///   released and the break omits. It then keeps that state, which an operator can still choose.
///
/// If no member serves, the member whose state an operator has chosen *proposes* the break to its peers. A log-only
/// leader appends it, unless the log has a later request or break, and tells that member the outcome. Each member
/// passes on the last break that it knows, before any hash.
///
/// Runs on the replicator's thread. Only published_break() is thread-safe.

#include <cstdint>
#include <map>
#include <mutex>
#include <optional>
#include <span>

#include "cluster/context.hpp"
#include "cluster/recovery/member_state.hpp"
#include "journal/format/skip.hpp"

namespace lockstep::cluster {

/// What a fenced member does about the last break.
enum class Rejoin : std::uint8_t {
  unaffected,   ///< The break does not decide its divergence, so it waits for an operator.
  fetches,      ///< It is of an earlier epoch.
  keeps_state,  ///< It is of an earlier epoch, and its state has released results that the break omits.
};

/// `state` is the member's hard state, and `served_batch` the last batch whose results it has released. Pure.
[[nodiscard]] Rejoin rejoin_after(const HistoryBreak& last_break, const Fence& fence, const HardState& state,
                                  std::uint64_t served_batch);

class Epochs {
 public:
  /// `skips` are those that the member has stored. Its executors may not have reached their records yet.
  Epochs(Context& context, std::span<const Skip> skips, std::uint64_t election_ms);

  /// Takes a break that has committed. Ignores it unless it is the newest.
  void enter(const HistoryBreak& committed);
  /// Appends a break that the log lacks, if this member leads. Call periodically.
  void poll() {
    if (awaits_break_) append_own_break();
    if (context_.is_log_only) append_proposed_break();
  }
  /// Returns the step that a member takes which has started with `fence`. Call periodically.
  [[nodiscard]] Fence::Next next_step(const Fence& fence, Rejoin rejoin);

  void on_connected(consensus::NodeId peer);
  void on_report(consensus::NodeId peer, const EpochReport& report);

  /// Returns true if the hashes after `batch` belong to the newest epoch.
  [[nodiscard]] bool is_current(std::uint64_t batch) const { return batch > own_.committed.last_batch; }
  [[nodiscard]] const HistoryBreak& last_break() const { return own_.committed; }
  [[nodiscard]] HistoryBreak published_break() const;
  /// Returns true until this member has executed the break in its hard state.
  [[nodiscard]] bool awaits_break() const { return awaits_break_; }
  /// Returns true if a proposed break needs a leader.
  [[nodiscard]] bool has_proposal() const { return find_proposer() != 0; }
  /// Returns true if the journal has a request or another break after the range that an operator has confirmed.
  /// Blocking.
  [[nodiscard]] Result<bool> is_outdated(const HistoryBreak& proposed) const;

 private:
  struct Peer {
    EpochReport report;
    std::uint64_t connected_ms = 0;  ///< When it was last seen connected.
  };
  struct Appended {
    consensus::Term term = 0;
    std::uint64_t batch = 0;
    HistoryBreak record;
  };

  void announce(const EpochReport& report);
  [[nodiscard]] consensus::NodeId find_proposer() const;
  void answer(consensus::NodeId proposer, ProposalOutcome outcome);
  void append_own_break();
  void append_proposed_break();
  void append(const HistoryBreak& record, const OperatorName& ordered_by);
  [[nodiscard]] bool has_serving_leader() const;
  [[nodiscard]] bool is_other_rejoining();

  Context& context_;
  std::uint64_t election_ms_;
  bool awaits_break_ = false;
  EpochReport own_;
  ProposalOutcome outcome_ = ProposalOutcome::open;  // Of this member's proposal.
  std::map<consensus::NodeId, Peer> peers_;
  Appended appended_;  // The last break that this member has appended.

  mutable std::mutex mutex_;  // Guards `published_`.
  HistoryBreak published_;
};

}  // namespace lockstep::cluster
