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
#include "cluster/consensus/entry.hpp"
#include "cluster/context.hpp"
#include "runtime/core/genesis.hpp"

namespace lockstep::cluster {

class HashSecretAgreement {
 public:
  /// `initial_members` is empty unless this member is about to create a cluster.
  HashSecretAgreement(Context& context, const consensus::Membership& initial_members)
      : context_(context), initial_members_(initial_members) {}

  void poll() {
    if (initial_members_.empty() || !context_.state.is_working()) return;
    for (const consensus::Member& member : initial_members_)
      if (member.id != context_.self && !context_.peers.lacks_hash_secret(member.id)) return warn_of_absence(member.id);
    if (std::ranges::min_element(initial_members_, {}, &consensus::Member::id)->id != context_.self) return;
    log(LogLevel::info, "cluster", "all initial members are connected; creating the cluster");
    adopt(generate_hash_secret());
  }

  void on_hash_secret(consensus::NodeId peer, const HashSecret& secret) {
    if (context_.peers.hash_secret() != unknown_hash_secret) return;
    log(LogLevel::info, "cluster", "received the hash secret from node {}", peer);
    adopt(secret);
  }

 private:
  void warn_of_absence(consensus::NodeId member) {
    if (next_warning_ms_ == 0) next_warning_ms_ = context_.state.now_ms() + 2000;
    if (context_.state.now_ms() < next_warning_ms_) return;
    next_warning_ms_ = context_.state.now_ms() + 30'000;
    log(LogLevel::warning, "cluster",
        "a new cluster needs all initial members for its first election; start node {} or check its address", member);
  }
  void adopt(const HashSecret& secret) {
    context_.peers.set_hash_secret(secret);
    context_.state.request_reopening();
  }

  Context& context_;
  consensus::Membership initial_members_;
  std::uint64_t next_warning_ms_ = 0;
};

}  // namespace lockstep::cluster
