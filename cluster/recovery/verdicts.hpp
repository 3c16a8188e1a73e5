// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A member that has crashed executes nothing until a *verdict* commits. A verdict is a skip record or a retry record.
///
/// 1. **Wait.** The crash record says that the member waits. It starts without its state, stores the log and may lead.
/// 2. **Report.** While any member waits, each sends a CrashReport to the others.
/// 3. **Judge.** The leader appends the verdict that judge() derives from the reports.
/// 4. **Act.** Once a verdict has committed, the member stores any skip, and replays once.
///
/// The invariants follow. tests/models/verdicts.pml checks them for the skips without a break.
///
/// * A waiting member executes nothing. Its wait is durable before it reports.
/// * Only a committed verdict after its last report ends a wait. A halted member stays waiting after a retry.
/// * A skip that may change a released result has a break, and so begins an epoch (epochs.hpp).
/// * A verdict is synced before it is acknowledged, in every durability mode.
/// * A member's skip file is a copy of a committed record. A peer gets those copies before any batch.
/// * A member that a verdict may pass over waits too, before it takes a batch from a waiting leader. That is a member
///   that the leader has reported as absent, or one that has lost its data.
///
/// A standalone node has the only say, so its skip file is the decision. It copies that into its journal afterwards.
///
/// Runs on the replicator's thread, and blocks while it stores a wait or a skip. Only request() is thread-safe.

#include <atomic>
#include <cstdint>
#include <deque>
#include <functional>
#include <future>
#include <map>
#include <mutex>
#include <optional>
#include <utility>
#include <vector>

#include "cluster/context.hpp"
#include "cluster/membership/peer_roster.hpp"
#include "cluster/recovery/epochs.hpp"
#include "cluster/recovery/judge.hpp"
#include "cluster/recovery/loss_detector.hpp"
#include "journal/repair/skips.hpp"
#include "runtime/crash/bans.hpp"
#include "runtime/crash/crash_record.hpp"
#include "runtime/crash/skip_policy.hpp"

namespace lockstep::cluster {

/// The outcome of an operator's request for a skip.
struct SkipAnswer {
  Result<Skip> skip;
  bool needs_confirmation = false;  ///< The skip was refused, because it would be a break.
};

class Verdicts {
 public:
  struct Options {
    CrashFile* file = nullptr;  ///< Must outlive this object. If null, the member never reports.
    Skips skips = {};
    std::vector<CommittedVerdict> unhandled = {};  ///< In the journal of a waiting member, oldest first.
    std::optional<Crash> crash = {};               ///< For which the node waits, or at which it has halted.
    SkipChoice choice = {};                        ///< What would remove the cause of that crash.
    bool is_halted = false;
    bool is_fenced = false;
    bool is_automatic = false;
    std::uint64_t election_ms = 0;
  };

  Verdicts(Context& context, const PeerRoster& roster, const LossDetector& losses, const Bans& bans,
           const Epochs& epochs, Options options);

  /// Asks to skip the invocation in which this node has crashed. The result is ready once the skip has committed, or
  /// after at most 1.7 s. judge.hpp has the conditions, with and without `is_confirmed`.
  [[nodiscard]] std::future<SkipAnswer> request(const InvocationId& id, bool is_confirmed,
                                                const OperatorName& ordered_by);

  /// Takes the four steps as far as they can go. Call periodically.
  void poll();
  /// On a standalone node, appends the skips that the journal lacks. Call before the sequencer takes requests. Returns
  /// the number of batches appended.
  int copy_skips_to_journal() { return has_uncopied_skips_ ? append_uncopied_skips() : 0; }
  /// Looks for verdicts in the batches up to `committed`. Call before the executors may run those batches.
  void note_committed(std::uint64_t committed);
  /// Returns false if this member must not take the batches of an append request, because it now waits.
  [[nodiscard]] bool admits(consensus::NodeId leader, const consensus::AppendRequest& request) {
    return !inspects_requests_ || inspect(leader, request);
  }

  /// Sets a callback that receives each committed skip that has a break, before the member stores it.
  void on_break(std::function<void(const Skip&)> listener) { on_break_ = std::move(listener); }

  void on_connected(consensus::NodeId peer);
  void on_skip(const Skip& skip) { adopt(skip); }
  void on_report(consensus::NodeId peer, const CrashReport& report);

  [[nodiscard]] bool is_waiting() const { return wait_.is_waiting != 0; }
  /// Returns true if this member waits, and no voter that executes can lead in its place.
  [[nodiscard]] bool must_lead() const;
  /// Returns true if `peer` executes, but may yet crash where a member waits.
  [[nodiscard]] bool is_before_crash(consensus::NodeId peer) const;

 private:
  struct Request {
    InvocationId id;
    bool is_confirmed = false;
    OperatorName ordered_by = {};
    std::promise<SkipAnswer> outcome = {};
    std::uint64_t began_ms = 0;
    bool is_ordered = false;  ///< The report now has the confirmation.
    bool needs_confirmation = false;
  };

  // Wait.
  bool inspect(consensus::NodeId leader, const consensus::AppendRequest& request);
  void learn_earlier_commits(const consensus::AppendRequest& request);
  [[nodiscard]] bool may_be_passed_over(const CrashReport& leader) const;
  void join_if_fenced();
  void join_wait(std::uint64_t handled_batch, std::uint64_t crashed_batch, NodeSet excused);
  void watch_contacts();
  void note_stored(const Result<void>& stored);

  // Report.
  [[nodiscard]] CrashReport own_report() const;
  [[nodiscard]] ClusterEvidence evidence() const;
  [[nodiscard]] bool has_waiting_peer() const;
  void send_report();

  // Judge.
  void append_verdict();
  [[nodiscard]] HistoryBreak break_of(const Skip& skip) const;

  // Act.
  void act();
  void adopt(const Skip& skip);
  [[nodiscard]] bool is_known(const Skip& skip) const;
  int append_uncopied_skips();
  void update_hard_state();

  void serve_request();
  [[nodiscard]] std::optional<Result<Skip>> try_request(Request& request);
  [[nodiscard]] std::unexpected<Error> explain_refusal(const ClusterEvidence& evidence);
  [[nodiscard]] const Skip* find_decided(const InvocationId& id) const;

  Context& context_;
  const PeerRoster& roster_;
  const LossDetector& losses_;
  const Bans& bans_;
  const Epochs& epochs_;
  Options options_;
  CrashFile* file_;
  Skips& skips_ = options_.skips;
  std::function<void(const Skip&)> on_break_;

  VerdictWait wait_;  // A copy of the stored one.
  std::deque<CommittedVerdict> unhandled_;
  std::uint64_t verdict_batch_;  // No committed batch after it is a verdict.
  std::uint64_t reopen_at_ms_ = UINT64_MAX;
  bool knows_earlier_commits_;
  bool inspects_requests_;
  bool has_uncopied_skips_;

  NodeSet contacts_ = 0;                              // The peers that the crash file takes for connected.
  std::map<consensus::NodeId, CrashReport> reports_;  // The latest on each connection.
  CrashReport sent_;
  std::uint64_t sent_ms_ = 0;

  // Of a leader.
  consensus::Term judged_term_ = 0;
  std::uint64_t appended_batch_ = 0;  // Its last verdict in that term.
  std::optional<std::uint64_t> asked_since_ms_;

  std::optional<Request> request_;
  std::mutex mutex_;  // Guards `next_request_`.
  std::optional<Request> next_request_;
  std::atomic<bool> is_busy_{false};  // Set while a request has no outcome. Relaxed: the mutex orders the data.
};

}  // namespace lockstep::cluster
