// SPDX-License-Identifier: Apache-2.0
#pragma once

/// DivergenceMonitor exchanges state hashes with peers. A member executes only while both of these rules hold:
///
/// 1. Its hashes can still be those of a majority (checkpoint_agreement.hpp).
/// 2. Its effects equal those of the newest *served* checkpoint, whose member answered the clients.
///
/// Otherwise it is fenced: it restarts, then stores the log and votes but applies nothing. If the leader's replies
/// differ from the majority's, rule 1 thus fences the leader and rule 2 all others, so no acknowledged result changes.
/// Both rules apply only to the hashes of the newest epoch (epochs.hpp).
///
/// Runs on the replicator's thread.

#include <algorithm>
#include <atomic>
#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <utility>

#include "cluster/context.hpp"
#include "cluster/membership/membership_changer.hpp"
#include "cluster/recovery/epochs.hpp"
#include "cluster/recovery/member_state.hpp"
#include "cluster/recovery/verdicts.hpp"

namespace lockstep::cluster {

/// Reports that the hashes of this member and of `peer` differ after `batch`.
struct DivergenceAlarm {
  std::uint64_t batch = 0;
  std::uint64_t agreed_batch = 0;  ///< The last batch at which the hashes are known to have been equal, or 0.
  consensus::NodeId peer = 0;
  bool is_in_majority = false;
};
using DivergenceListener = std::function<void(const DivergenceAlarm&)>;

/// A divergence that a node has found without its peers. Its executors have stopped.
struct LocalDivergence {
  Fence fence;
  std::string details;
};

class DivergenceMonitor {
 public:
  struct Options {
    std::optional<Fence> fence = {};  ///< Set if the member has started fenced.
    Checkpoint last_served = {};      ///< The newest served checkpoint in this member's hash log, or zeros.
    Checkpoint last_recorded = {};    ///< The newest checkpoint that an earlier process recorded, or zeros.
    /// Returns this member's hashes of a recent batch, which may be from the replay at startup.
    std::function<std::optional<Checkpoint>(std::uint64_t batch)> find_own = {};
    std::uint64_t election_ms = 0;
    std::function<std::optional<LocalDivergence>()> find_local = {};
  };

  DivergenceMonitor(Context& context, LeadershipTransfer& transfer, const Verdicts& verdicts, Epochs& epochs,
                    Options options);

  void set_listener(DivergenceListener listener) { listener_ = std::move(listener); }
  /// Broadcasts this member's state hashes and compares them with those of peers.
  void take_checkpoint(const Checkpoint& checkpoint, bool is_served);
  /// Does the work that may append to the log or reopen the node. Returns the peer to which this member should transfer
  /// leadership, or 0.
  [[nodiscard]] consensus::NodeId poll();

  /// Fences this member, because an operator has chosen a state that differs after `batch`. Thread-safe.
  void order_fence(std::uint64_t batch) { ordered_batch_.store(batch, std::memory_order_relaxed); }
  /// Returns true if this member is log-only and follows no leader that executes. A peer may then need any entry.
  [[nodiscard]] bool needs_whole_log() const;
  [[nodiscard]] bool may_pass_on_log_soon() const {
    return leaderless_ms_ > timeouts_before_reopening * options_.election_ms || is_needed_as_leader_;
  }

  /// Returns true if this process has found that the member must be fenced.
  [[nodiscard]] bool is_fenced() const { return is_fenced_; }
  [[nodiscard]] bool may_execute() const { return !is_fenced_ || context_.pool.committed().read() < final_batch_; }
  [[nodiscard]] bool may_lead() const {
    if (!context_.is_log_only) return !is_fenced_;
    return leaderless_ms_ > timeouts_before_leading * options_.election_ms || is_needed_as_leader_;
  }
  [[nodiscard]] bool awaits_break() const { return epochs_.awaits_break(); }
  /// Returns the last batch whose results this member is known to have released, or 0.
  [[nodiscard]] std::uint64_t last_served() const { return std::max(options_.last_served.batch, context_.served.last); }
  [[nodiscard]] const std::optional<Fence>& fence() const { return fence_; }
  [[nodiscard]] std::uint64_t agreed_batch() const { return context_.agreement.agreed_batch(); }

  void on_handshake_done(consensus::NodeId peer, bool is_log_only);
  /// Takes a frame of the kind `checkpoint`, `served` or `fenced`.
  void on_checkpoint(consensus::NodeId peer, PeerFrameKind kind, const Checkpoint& checkpoint);
  /// Takes a committed skip that has a break. Fences this member if its snapshot has results that the skip changes, or
  /// if its running state has released them. Any other member replays its journal with the skip.
  void on_skip_break(const Skip& skip);

 private:
  // A log-only member leaves these numbers of election timeouts to the voters that execute.
  static constexpr std::uint64_t timeouts_before_reopening = 3;
  static constexpr std::uint64_t timeouts_before_leading = 5;

  struct Served {
    consensus::NodeId sender = 0;
    Checkpoint hashes;
  };

  void handle_verdict(const AgreementVerdict& verdict);
  void compare_served(const Checkpoint& own);
  void note_served(const Checkpoint& served);
  void begin_fence(Fence fence, consensus::NodeId peer);
  void leave_at_once(const LocalDivergence& found);
  [[nodiscard]] bool record_fence(const Fence& fence, const std::string& details);
  void stop_serving();
  void reopen_fenced();
  void send_own_hashes(consensus::NodeId peer, std::uint64_t batch);
  [[nodiscard]] bool has_uncompared_results() const;
  void compare_released(consensus::NodeId peer, const Checkpoint& other);
  void take_next_step();
  void update_fence(const std::function<void(Fence&)>& change);
  [[nodiscard]] consensus::NodeId pass_on_log();

  Context& context_;
  LeadershipTransfer& transfer_;
  const Verdicts& verdicts_;
  Epochs& epochs_;
  Options options_;
  std::optional<Fence> fence_;
  std::optional<Checkpoint> newest_checkpoint_;  ///< This member's latest state hashes.
  Checkpoint newest_served_;  ///< The newest hashes that clients have seen, as far as this member knows.
  std::multimap<std::uint64_t, Served> served_;  ///< Not yet compared, by batch.
  std::uint64_t matched_batch_ = 0;              ///< The newest served checkpoint that has this member's effects.
  std::uint64_t peer_matched_batch_ = 0;         ///< The same, of those that a peer has served.
  std::uint64_t final_batch_ = 0;                ///< The checkpoint with which a fenced leader ends its term.
  bool is_fenced_ = false;
  bool must_transfer_ = false;
  bool is_needed_as_leader_ = false;  ///< A verdict or a break needs a leader, and no member serves.
  NodeSet witnesses_ = 0;             ///< The voters that have had the effects which this fenced member has released.
  std::atomic<std::uint64_t> ordered_batch_{0};  ///< Relaxed: it publishes no data.
  std::uint64_t leaderless_ms_ = 0;  ///< How long a log-only member has seen a voter that executes, but no leader.
  std::optional<std::uint64_t> leaderless_since_ms_;
  DivergenceListener listener_;
  /// Diverged peers already reported to the listener. A peer is removed when it matches the majority again.
  std::set<consensus::NodeId> reported_;
};

}  // namespace lockstep::cluster
