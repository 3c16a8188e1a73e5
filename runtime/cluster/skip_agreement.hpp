// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Lets a cluster agree to skip an invocation (one handler call) that keeps crashing the program. The decision cannot
/// go through the Raft log, because the cluster may have no leader: after repeated crashes, a member halts (stops
/// executing) just before the call, and a halted member never becomes leader.
///
/// 1. A halted member polls all others, by itself or because an operator asks. No member may have executed the call.
///    Without an operator, each member must also have crashed in the call, or be unable ever to reach it.
/// 2. Each member that learns of the skip stores it in a file, restarts and replays the journal without the call.
///    Members send their list of skipped calls after each handshake, so a lagging or new member has the list before it
///    receives any batch.
/// 3. The next leader appends a skip record to the journal.
///
/// A member that has executed the call performs step 2 only after the skip record commits. If the replay then
/// contradicts a state hash that the member recorded earlier, the member stops applying the log.
///
/// Runs on the replicator's thread. Only request() is thread-safe.

#include <atomic>
#include <cstdint>
#include <future>
#include <map>
#include <mutex>
#include <optional>
#include <string>

#include "journal/repair/skips.hpp"
#include "runtime/cluster/context.hpp"

namespace lockstep::cluster {

class SkipAgreement {
 public:
  SkipAgreement(Context& context, Skips skips, CrashHistory history, bool is_automatic)
      : context_(context), skips_(std::move(skips)), history_(std::move(history)), is_automatic_(is_automatic) {}

  /// Proposes to skip the handler call `id`. Waits up to a second for the peers to answer. All members must confirm
  /// that they have not executed it, or only a majority of the voters if `ignore_unreachable` is set.
  [[nodiscard]] std::future<Result<void>> request(const InvocationId& id, bool ignore_unreachable);

  /// On a halted member, proposes the skip without an operator if the setting allows it. Call periodically.
  void propose_automatically();
  /// Makes progress on a pending request(). On the leader, also appends a skip record to the log for each handler call
  /// that the members have agreed to skip. Returns the number of batches appended.
  int poll();
  /// Looks for records that skip a handler call in the batches up to `committed`, and puts those skips into effect.
  /// Call before the executors may run those batches.
  void note_committed(std::uint64_t committed);

  void on_connected(consensus::NodeId peer);
  void on_skip(consensus::NodeId peer, const SkipBody& body);

 private:
  struct Proposal {
    InvocationId id;
    bool ignore_unreachable = false;
    std::promise<Result<void>> outcome = {};
    std::uint64_t deadline_ms = 0;
    std::map<consensus::NodeId, SkipBody> answers = {};
    bool is_automatic = false;
  };

  void begin_proposal();
  void ask_members();
  void count_answers();
  [[nodiscard]] bool could_execute(consensus::NodeId member) const;
  [[nodiscard]] SkipBody answer_for(const InvocationId& id) const;
  void end_proposal(Result<void> outcome);
  Result<void> adopt(const InvocationId& id);
  int append_records();
  [[nodiscard]] bool is_known(const InvocationId& id) const;
  [[nodiscard]] bool has_executed(const InvocationId& id) const;
  void send(consensus::NodeId peer, const InvocationId& id, SkipBody::Step step);

  Context& context_;
  Skips skips_;
  CrashHistory history_;
  bool is_automatic_;
  std::uint64_t next_proposal_ms_ = 0;
  std::optional<Proposal> proposal_;
  std::uint64_t reopen_at_ms_ = UINT64_MAX;
  consensus::Term appended_term_ = 0;  // Last term in which this node, as leader, logged which handler calls to skip.

  std::mutex mutex_;  // Guards `requested_`.
  std::optional<Proposal> requested_;
  std::atomic<bool> is_busy_{false};  // Set from request() until end_proposal(). Relaxed: the mutex orders the data.
};

}  // namespace lockstep::cluster
