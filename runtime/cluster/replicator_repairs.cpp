// SPDX-License-Identifier: Apache-2.0
// Replicator: serves repair requests from peers and handles local journal corruption.
#include <algorithm>

#include "base/log.hpp"
#include "journal/read/gaps.hpp"
#include "runtime/cluster/replicator.hpp"

namespace lockstep::cluster {

namespace {

constexpr std::uint64_t corruption_check_interval_ms = 200;
/// How long corruption reports are ignored after a repair proved unnecessary or impossible.
constexpr std::uint64_t ignore_corruption_ms = 60'000;

}  // namespace

/// Serves durable committed batches, and also uncommitted ones if the peer can verify them. Serves none during a
/// truncation, when the journal may differ from the committed log.
void Replicator::on_batch_fetch(consensus::NodeId peer, const BatchFetch& wanted) {
  if (!is_working()) return;
  const consensus::Status& status = parts_.engine.status();
  // Use the pool's commit index, because a restarted engine does not know the journal's yet.
  const consensus::Index end = parts_.writer.truncating() ? 0 : parts_.writer.durable_index();
  const consensus::Index committed = std::min(parts_.pool.committed().read(), end);
  BatchPiece local_status{.committed = committed, .flags = batch_piece_intact};
  if (status.role == consensus::Role::leader)
    local_status.term = status.term, local_status.last_index = status.last_index;
  std::string body;
  const auto taken = repair_source_.take(peer, wanted, local_status, end, body);
  if (!taken) note_corruption(taken.error());
  parts_.peers.send(peer, PeerFrameKind::batch_piece, std::as_bytes(std::span(body)));
  if ((wanted.flags & batch_fetch_snapshot) == 0) return;
  if (has_agreed_snapshot())
    parts_.peers.send({peer, consensus::InstallRequest{status.term, *retention_.newest()}}, *this);
  else if (parts_.snapshots != nullptr && !fenced_)
    parts_.snapshots->needed.store(true, std::memory_order_relaxed);
}

/// Returns true if the newest snapshot may be offered to peers. The hard state records a snapshot only after a majority
/// has agreed on its state. A fenced or log-only member offers none.
bool Replicator::has_agreed_snapshot() const {
  return !fenced_ && !parts_.is_log_only && retention_.newest() &&
         retention_.newest()->mark.index <= parts_.writer.hard_state().snapshot_index;
}

/// Records corruption found while reading the journal for a peer.
void Replicator::note_corruption(const Error& error) {
  if (error.code != ErrorCode::corrupt || is_corrupt_ || now_ms_ < next_corruption_check_ms_) return;
  log(LogLevel::error, "journal", "{}; reopening this node to repair its journal from peers", error.message);
  is_corrupt_ = true;
}

/// Reopens the node for repair if a rescan confirms the corruption. Waits until another member is the leader, because a
/// node under repair cannot vote.
void Replicator::repair_own_journal() {
  if (!is_corrupt_ || now_ms_ < next_corruption_check_ms_) return;
  next_corruption_check_ms_ = now_ms_ + corruption_check_interval_ms;
  const consensus::Status& status = parts_.engine.status();
  const auto postpone = [&](std::string_view why) {
    log(LogLevel::warning, "journal", "{}: {}", parts_.directory, why);
    is_corrupt_ = false;
    next_corruption_check_ms_ = now_ms_ + ignore_corruption_ms;
  };
  if (status.role == consensus::Role::leader) {
    if (std::ranges::count(parts_.engine.membership(), consensus::MemberRole::voter, &consensus::Member::role) > 1)
      return transfer_leadership();
    return postpone("cannot repair the journal without another voter to lead; add one with 'lockstep cluster add'");
  }
  if (status.leader == 0 || status.recovering) return;
  const auto gaps = find_gaps(parts_.disk, parts_.directory);
  if (gaps && gaps->empty()) return postpone("a rescan of the journal found no corruption; check the disk");
  wants_reopening_.store(true, std::memory_order_release);
}

}  // namespace lockstep::cluster
