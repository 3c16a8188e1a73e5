// SPDX-License-Identifier: Apache-2.0
#pragma once

/// DivergenceMonitor exchanges state hashes with peers. If this member's state differs from the majority's, the member
/// is fenced: it restarts, then stores the log and votes but applies nothing. If no majority agrees on any state, the
/// member stops.
///
/// Runs on the replicator's thread.

#include <cstdint>
#include <functional>
#include <optional>
#include <set>
#include <utility>

#include "runtime/cluster/context.hpp"
#include "runtime/cluster/membership/membership_changer.hpp"

namespace lockstep::cluster {

/// Reports that the hashes of this member and of `peer` differ after `batch`.
struct DivergenceAlarm {
  std::uint64_t batch = 0;
  std::uint64_t agreed_batch = 0;  ///< Last batch at which this member matched the majority, or 0.
  consensus::NodeId peer = 0;
  bool is_in_majority = false;
};
using DivergenceListener = std::function<void(const DivergenceAlarm&)>;

class DivergenceMonitor {
 public:
  DivergenceMonitor(Context& context, LeadershipTransfer& transfer) : context_(context), transfer_(transfer) {}

  void set_listener(DivergenceListener listener) { listener_ = std::move(listener); }
  /// Broadcasts this member's state hashes and compares them with those of peers.
  void take_checkpoint(const Checkpoint& checkpoint);
  /// If this member's state differs from the majority's, requests a restart after which it no longer applies the log.
  /// Waits for any leadership transfer to end first. Client requests not yet proposed to Raft are dropped.
  void reopen_if_fenced();

  /// Returns true if this member's state differs from the majority's. The member must then execute no more batches.
  [[nodiscard]] bool is_fenced() const { return fenced_; }
  [[nodiscard]] std::uint64_t agreed_batch() const { return context_.agreement.agreed_batch(); }

  void on_handshake_done(consensus::NodeId peer, bool is_log_only);
  void on_checkpoint(consensus::NodeId peer, const Checkpoint& checkpoint);

 private:
  void handle_verdict(const AgreementVerdict& verdict);
  void raise_alarm(const AgreementVerdict& verdict);
  void fence(const AgreementVerdict& verdict);

  Context& context_;
  LeadershipTransfer& transfer_;
  std::optional<Checkpoint> newest_checkpoint_;  ///< This member's latest state hashes.
  bool fenced_ = false;
  DivergenceListener listener_;
  /// Diverged peers already reported to the listener. A peer is removed when it matches the majority again.
  std::set<consensus::NodeId> reported_;
};

}  // namespace lockstep::cluster
