// SPDX-License-Identifier: Apache-2.0
#pragma once

/// HashSecretAgreement obtains Genesis::hash_secret for a member with an empty log. Such a member cannot create or
/// execute batch 1, because that batch holds the secret.
///
/// * A peer that has the secret sends it directly after the handshake, before any Raft message (PeerMesh).
/// * The initial member with the lowest ID generates the secret once all other initial members are connected and lack
///   it. It waits for them because its own disk may have been erased. The first election needs them too.
///
/// In both cases the node then reopens with the secret. Runs on the replicator's thread.

#include <algorithm>
#include <cstdint>

#include "base/log.hpp"
#include "consensus/entry.hpp"
#include "runtime/cluster/run_state.hpp"
#include "runtime/cluster/transport/peer_mesh.hpp"
#include "runtime/core/genesis.hpp"

namespace lockstep::cluster {

class HashSecretAgreement final : public HashSecretHandler {
 public:
  /// `initial_members` is empty unless this member is about to create a cluster.
  HashSecretAgreement(PeerMesh& peers, RunState& state, consensus::NodeId self,
                      const consensus::Membership& initial_members)
      : peers_(peers), state_(state), self_(self), initial_members_(initial_members) {}

  void poll() {
    if (initial_members_.empty() || !state_.is_working()) return;
    for (const consensus::Member& member : initial_members_)
      if (member.id != self_ && !peers_.lacks_hash_secret(member.id)) return warn_of_absence(member.id);
    if (std::ranges::min_element(initial_members_, {}, &consensus::Member::id)->id != self_) return;
    log(LogLevel::info, "cluster", "all initial members are connected; creating the cluster");
    adopt(generate_hash_secret());
  }

 private:
  void warn_of_absence(consensus::NodeId member) {
    if (next_warning_ms_ == 0) next_warning_ms_ = state_.now_ms() + 2000;
    if (state_.now_ms() < next_warning_ms_) return;
    next_warning_ms_ = state_.now_ms() + 30'000;
    log(LogLevel::warning, "cluster",
        "a new cluster needs all initial members for its first election; start node {} or check its address", member);
  }
  void on_hash_secret(consensus::NodeId peer, const HashSecret& secret) override {
    if (peers_.hash_secret() != unknown_hash_secret) return;
    log(LogLevel::info, "cluster", "received the hash secret from node {}", peer);
    adopt(secret);
  }
  void adopt(const HashSecret& secret) {
    peers_.set_hash_secret(secret);
    state_.request_reopening();
  }

  PeerMesh& peers_;
  RunState& state_;
  consensus::NodeId self_;
  consensus::Membership initial_members_;
  std::uint64_t next_warning_ms_ = 0;
};

}  // namespace lockstep::cluster
