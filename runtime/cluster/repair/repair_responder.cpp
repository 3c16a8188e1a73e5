// SPDX-License-Identifier: Apache-2.0
#include "runtime/cluster/repair/repair_responder.hpp"

#include <algorithm>

#include "base/log.hpp"
#include "journal/read/gaps.hpp"

namespace lockstep::cluster {

namespace {

constexpr std::uint64_t leader_query_interval_ms = 100;
constexpr std::uint64_t corruption_check_interval_ms = 200;
/// How long corruption reports are ignored after a repair proved unnecessary or impossible.
constexpr std::uint64_t ignore_corruption_ms = 60'000;

}  // namespace

/// Sends durable batches to a peer that is repairing its journal. Includes uncommitted ones only if the peer knows
/// their expected hash. Sends none during a local truncation, when the journal may differ from the committed log.
void RepairResponder::on_batch_fetch(consensus::NodeId peer, const BatchFetch& wanted) {
  if (!parts_.state.is_working()) return;
  if ((wanted.flags & batch_fetch_checkpoint) != 0) return parts_.snapshots.request_checkpoint();
  const consensus::Status& status = parts_.engine.status();
  // Serve only durable batches, and report how many of them are committed. Take the commit index from the batch pool,
  // because the Raft engine forgets its own on restart.
  const consensus::Index end = parts_.writer.truncating() ? 0 : parts_.writer.durable_index();
  const consensus::Index committed = std::min(parts_.pool.committed().read(), end);
  BatchPiece local_status{.committed = committed, .flags = batch_piece_intact};
  if (status.role == consensus::Role::leader)
    local_status.term = status.term, local_status.last_index = status.last_index;
  std::string body;
  const auto taken = source_.take(peer, wanted, local_status, end, body);
  if (!taken) note_read_error(taken.error());
  parts_.peers.send(peer, PeerFrameKind::batch_piece, std::as_bytes(std::span(body)));
  if ((wanted.flags & batch_fetch_snapshot) != 0) parts_.snapshots.offer_to(peer);
}

void RepairResponder::note_read_error(const Error& error) {
  if (error.code != ErrorCode::corrupt || is_corrupt_ || parts_.state.now_ms() < next_corruption_check_ms_) return;
  log(LogLevel::error, "journal", "{}; restarting this node to repair its journal from peers", error.message);
  is_corrupt_ = true;
}

void RepairResponder::reopen_if_corrupt() {
  if (!is_corrupt_ || parts_.state.now_ms() < next_corruption_check_ms_) return;
  next_corruption_check_ms_ = parts_.state.now_ms() + corruption_check_interval_ms;
  const consensus::Status& status = parts_.engine.status();
  const auto postpone = [&](std::string_view why) {
    log(LogLevel::warning, "journal", "{}: {}", parts_.directory, why);
    is_corrupt_ = false;
    next_corruption_check_ms_ = parts_.state.now_ms() + ignore_corruption_ms;
  };
  if (status.role == consensus::Role::leader) {
    if (std::ranges::count(parts_.engine.membership(), consensus::MemberRole::voter, &consensus::Member::role) > 1)
      return parts_.transfer.request();
    return postpone("cannot repair the journal without another voter to lead; add one with 'lockstep cluster add'");
  }
  if (status.leader == 0 || status.recovering) return;
  const auto gaps = find_gaps(parts_.disk, parts_.directory);
  if (gaps && gaps->empty())
    return postpone("a journal read reported corruption but a rescan found none; check the disk");
  parts_.state.request_reopening();
}

void RepairResponder::poll_recovery() {
  const consensus::Status& status = parts_.engine.status();
  if (!status.recovering && parts_.writer.hard_state().recovery_state != RecoveryState::normal)
    parts_.writer.end_recovering();
  if (!status.recovering || status.leader == 0 || parts_.state.now_ms() < next_leader_query_ms_) return;
  next_leader_query_ms_ = parts_.state.now_ms() + leader_query_interval_ms;
  parts_.peers.send(status.leader, PeerFrameKind::batch_fetch, object_bytes(BatchFetch{.first = 1, .last = 0}));
}

void RepairResponder::on_batch_piece(consensus::NodeId /*peer*/, const BatchPieceView& reply) {
  if (parts_.state.is_working() && reply.piece.term != 0)
    parts_.engine.limit_recovery_target(reply.piece.term, reply.piece.last_index);
}

}  // namespace lockstep::cluster
