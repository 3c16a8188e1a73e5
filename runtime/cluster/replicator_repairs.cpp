// SPDX-License-Identifier: Apache-2.0
// What a Replicator does about damaged journals: those of other members, and its own.
#include <algorithm>

#include "base/log.hpp"
#include "journal/read/gaps.hpp"
#include "runtime/cluster/replicator.hpp"

namespace lockstep::cluster {

namespace {

constexpr std::uint64_t look_at_corruption_every_ms = 200;
/// After damage that was none when it was read again.
constexpr std::uint64_t doubt_corruption_for_ms = 60'000;

}  // namespace

/// Gives away what is committed and lies in this node's own journal; the rest of it to who can tell whether it belongs
/// there. While batches are being taken back, what lies there need not be what was committed.
void Replicator::on_batch_fetch(consensus::NodeId peer, const BatchFetch& wanted) {
  if (!is_working()) return;
  const consensus::Status& status = parts_.engine.status();
  // The engine of one that has just started does not know yet what its journal did.
  const consensus::Index end = parts_.writer.truncating() ? 0 : parts_.writer.durable_index();
  const consensus::Index committed = std::min(parts_.pool.committed().read(), end);
  BatchPiece standing{.committed = committed, .flags = batch_piece_whole};
  if (status.role == consensus::Role::leader) standing.term = status.term, standing.last_index = status.last_index;
  std::string body;
  const auto taken = repair_source_.take(peer, wanted, standing, end, body);
  if (!taken) note_corruption(taken.error());
  parts_.peers.send(peer, PeerFrameKind::batch_piece, std::as_bytes(std::span(body)));
  if ((wanted.flags & batch_fetch_snapshot) == 0) return;
  if (has_agreed_snapshot())
    parts_.peers.send({peer, consensus::InstallRequest{status.term, *retention_.newest()}}, *this);
  else if (parts_.snapshots != nullptr && !fenced_)
    parts_.snapshots->needed.store(true, std::memory_order_relaxed);
}

/// The hard state names a snapshot when a majority has come to its state. One whose own state was wrong may have
/// others.
bool Replicator::has_agreed_snapshot() const {
  return !fenced_ && !parts_.is_log_only && retention_.newest() &&
         retention_.newest()->mark.index <= parts_.writer.hard_state().snapshot_index;
}

/// Of what was read for another member.
void Replicator::note_corruption(const Error& error) {
  if (error.code != ErrorCode::corrupt || is_corrupt_ || now_ms_ < look_at_corruption_ms_) return;
  log(LogLevel::error, "journal", "{}; this node is to be opened anew, to have it mended by the other members",
      error.message);
  is_corrupt_ = true;
}

/// Somebody else has to lead first: without a leader this node's vote may be wanted, which one that mends its journal
/// does not give. What reads well the second time is no reason to open anything anew.
void Replicator::repair_own_journal() {
  if (!is_corrupt_ || now_ms_ < look_at_corruption_ms_) return;
  look_at_corruption_ms_ = now_ms_ + look_at_corruption_every_ms;
  const consensus::Status& status = parts_.engine.status();
  const auto leave_it = [&](std::string_view why) {
    log(LogLevel::warning, "journal", "{}: {}", parts_.directory, why);
    is_corrupt_ = false;
    look_at_corruption_ms_ = now_ms_ + doubt_corruption_for_ms;
  };
  if (status.role == consensus::Role::leader) {
    if (std::ranges::count(parts_.engine.membership(), consensus::MemberRole::voter, &consensus::Member::role) > 1)
      return transfer_leadership();
    return leave_it("no other voter is there to lead while it is mended; add one, 'lockstep cluster add'");
  }
  if (status.leader == 0 || status.recovering) return;
  const auto gaps = find_gaps(parts_.disk, parts_.directory);
  if (gaps && gaps->empty()) return leave_it("nothing is missing when it is read again; look at its disk");
  wants_reopening_.store(true, std::memory_order_release);
}

}  // namespace lockstep::cluster
