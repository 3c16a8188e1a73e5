// SPDX-License-Identifier: Apache-2.0
#include "runtime/cluster/snapshot/snapshot_transfer.hpp"

#include "base/log.hpp"
#include "journal/snapshot/snapshot_install.hpp"
#include "lockstep/detail/assert.hpp"

namespace lockstep::cluster {

namespace {

/// A peer's download counts as inactive after this long without progress.
constexpr std::uint64_t fetch_pause_ms = 1'000;

struct EmptyBatchSource final : BatchSource {
  Result<BatchView> batch(consensus::Index, const consensus::Entry&) override {
    return fail(ErrorCode::incomplete, "cannot read a log batch while encoding an InstallSnapshot message");
  }
};

}  // namespace

SnapshotTransfer::SnapshotTransfer(const Parts& parts, SnapshotControl* control,
                                   const std::optional<consensus::Snapshot>& newest)
    : parts_(parts),
      control_(control),
      retention_(control, parts.writer, newest),
      fetch_(parts.disk, parts.directory, parts.writer.hard_state().cluster_id) {}

Result<int> SnapshotTransfer::retain(bool lacks_space, consensus::Update& update) {
  // A peer that is downloading a snapshot needs that file and the log after it, so prune only if the disk is full.
  const bool waits = parts_.state.now_ms() < hold_snapshots_until_ms_ && !lacks_space;
  return retention_.keep(parts_.engine, waits ? 0 : parts_.divergence.agreed_batch(), parts_.state.now_ms(), update);
}

void SnapshotTransfer::offer_to(consensus::NodeId peer) {
  if (has_agreed_snapshot()) {
    EmptyBatchSource no_batches;
    parts_.peers.send({peer, consensus::InstallRequest{parts_.engine.status().term, *retention_.newest()}}, no_batches);
  } else if (control_ != nullptr && !parts_.divergence.is_fenced()) {
    control_->needed.store(true, std::memory_order_relaxed);
  }
}

/// Returns true if the newest snapshot may be offered to peers. The hard state records a snapshot only after a majority
/// has agreed on its state. A member that has stopped applying the log offers no snapshot.
bool SnapshotTransfer::has_agreed_snapshot() const {
  return !parts_.divergence.is_fenced() && !parts_.state.is_log_only() && retention_.newest() &&
         retention_.newest()->mark.index <= parts_.writer.hard_state().snapshot_index;
}

void SnapshotTransfer::on_snapshot_fetch(consensus::NodeId peer, const SnapshotPiece& wanted) {
  if (!parts_.state.is_working()) return;
  // Postpone pruning only when the peer makes progress. Otherwise a download that keeps restarting would block it.
  const std::pair asked(wanted.index, wanted.offset);
  if (auto& furthest = fetched_up_to_[peer]; asked > furthest)
    furthest = asked, hold_snapshots_until_ms_ = parts_.state.now_ms() + fetch_pause_ms;
  std::string body;
  read_piece_of(parts_.disk, parts_.directory, wanted, body);
  parts_.peers.send(peer, PeerFrameKind::snapshot_piece, std::as_bytes(std::span(body)));
}

bool SnapshotTransfer::take_offer(consensus::Message& message) {
  auto* const request = std::get_if<consensus::InstallRequest>(&message.body);
  const consensus::Status& status = parts_.engine.status();
  if (request == nullptr || request->term < status.term) return false;
  if (request->snapshot.mark.index <= status.commit_index || status.installing) return status.installing;
  fetch_.offer(message.peer, std::move(*request), parts_.state.now().steady_ns);
  return true;
}

int SnapshotTransfer::download() {
  fetch_.drop_through(parts_.engine.status().commit_index);
  return fetch_.work(parts_.state.now().steady_ns, [this](consensus::NodeId peer, const SnapshotPiece& wanted) {
    parts_.peers.send(peer, PeerFrameKind::snapshot_fetch, object_bytes(wanted));
  });
}

void SnapshotTransfer::on_snapshot_piece(consensus::NodeId, const SnapshotPiece& piece,
                                         std::span<const std::byte> bytes) {
  if (parts_.state.is_working()) fetch_.take_piece(piece, bytes, parts_.state.now().steady_ns);
}

void SnapshotTransfer::install(const consensus::Snapshot& snapshot) {
  const auto manifest = decode_manifest(snapshot.manifest);
  LOCKSTEP_ASSERT(manifest.has_value(), "an installed snapshot must have a valid manifest");
  auto decided = commit_install(parts_.disk, parts_.directory, parts_.writer.hard_state().cluster_id, manifest->chain,
                                manifest->digest, base_of(snapshot.mark));
  if (!decided) return parts_.state.fail_with(decided.error());
  log(LogLevel::info, "cluster",
      "installing the snapshot of batch {} in place of the local journal, which ends at batch {}", manifest->index,
      parts_.writer.appended_index());
  parts_.state.request_reopening();
}

}  // namespace lockstep::cluster
