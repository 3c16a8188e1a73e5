// SPDX-License-Identifier: Apache-2.0
#pragma once

/// DivergenceMonitor exchanges checkpoints with peers and acts on the verdicts of CheckpointAgreement. If this member
/// differs from the majority, it is fenced and reopens as log-only. A checkpoint without a majority is fatal.
///
/// Runs on the replicator's thread.

#include <cstdint>
#include <optional>
#include <string>

#include "consensus/engine.hpp"
#include "journal/disk/disk.hpp"
#include "runtime/cluster/divergence/checkpoint_agreement.hpp"
#include "runtime/cluster/membership/leadership_transfer.hpp"
#include "runtime/cluster/run_state.hpp"
#include "runtime/cluster/transport/peer_mesh.hpp"

namespace lockstep::cluster {

class DivergenceMonitor final : public CheckpointHandler {
 public:
  struct Parts {
    consensus::Engine& engine;
    PeerMesh& peers;
    Disk& disk;
    const std::string& directory;
    CheckpointAgreement& agreement;
    RunState& state;
    LeadershipTransfer& transfer;
  };

  explicit DivergenceMonitor(const Parts& parts) : parts_(parts) {}

  /// Broadcasts a local checkpoint and compares it with those of peers.
  void take_checkpoint(const Checkpoint& checkpoint);
  /// Restarts a diverged member as log-only once any leadership transfer has ended. Drops the batch being filled.
  void reopen_if_fenced();

  /// Returns true if the local state diverged. No further batch may be executed.
  [[nodiscard]] bool is_fenced() const { return fenced_; }
  [[nodiscard]] std::uint64_t agreed_batch() const { return parts_.agreement.agreed_batch(); }

 private:
  void on_handshake_done(consensus::NodeId peer, bool is_log_only) override;
  void on_checkpoint(consensus::NodeId peer, const Checkpoint& checkpoint) override;
  void handle_verdict(const AgreementVerdict& verdict);
  void fence(const AgreementVerdict& verdict);

  Parts parts_;
  std::optional<Checkpoint> newest_checkpoint_;  ///< The last local checkpoint.
  bool fenced_ = false;
};

}  // namespace lockstep::cluster
