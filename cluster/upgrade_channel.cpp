// SPDX-License-Identifier: Apache-2.0
#include "cluster/upgrade_channel.hpp"

#include <algorithm>

namespace lockstep::cluster {

void UpgradeChannel::drop_other_releases(consensus::NodeId leader, consensus::AppendRequest& request,
                                         std::vector<BatchView>& batches) {
  constexpr std::uint64_t snapshot_request_interval_ms = 1000;
  const auto foreign = std::ranges::find_if(batches, [&](const BatchView& batch) {
    const BatchHeader& header = *batch.header;
    return header.schema_id != context_.writer.schema_id() && header.schema_id != 0 &&
           header.index > context_.pool.committed().read();
  });
  if (foreign == batches.end()) return;
  batches.erase(foreign, batches.end());
  request.entries.resize(batches.size());
  if (context_.pool.sealed() != 0 || !batches.empty() || context_.state.now_ms() < next_snapshot_request_ms_) return;
  next_snapshot_request_ms_ = context_.state.now_ms() + snapshot_request_interval_ms;
  send(leader, {.header = {.step = UpgradeStep::snapshot_needed}});
}

std::vector<UpgradeGroup::Participant> UpgradeChannel::participants() const {
  std::vector<Participant> all;
  for (const consensus::Member& member : context_.engine.membership())
    if (member.role != consensus::MemberRole::spare)
      all.push_back({member.id, member.role == consensus::MemberRole::voter,
                     member.id == self() || context_.peers.is_connected(member.id)});
  return all;
}

void UpgradeChannel::send(std::uint64_t to, const UpgradeMessage& message) {
  if (to == self()) return deliver(to, message);
  context_.peers.send(to, PeerFrameKind::upgrade, lockstep::encode(message));
}

void UpgradeChannel::on_upgrade(consensus::NodeId peer, const UpgradeMessage& message) {
  if (!context_.state.is_working()) return;
  if (message.header.step == UpgradeStep::snapshot_needed) {
    if (leads()) snapshots_.offer_to(peer);
  } else if (!message.is_order() || peer == context_.engine.status().leader) {
    deliver(peer, message);
  }
}

}  // namespace lockstep::cluster
