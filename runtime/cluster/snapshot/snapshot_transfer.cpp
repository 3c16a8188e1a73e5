// SPDX-License-Identifier: Apache-2.0
#include "runtime/cluster/snapshot/snapshot_transfer.hpp"

#include <algorithm>

#include "base/log.hpp"
#include "journal/format/snapshot_format.hpp"
#include "journal/snapshot/snapshot_install.hpp"
#include "lockstep/detail/assert.hpp"
#include "runtime/cluster/repair/batch_frames.hpp"

namespace lockstep::cluster {

namespace {

/// A peer's download counts as inactive after this long without progress.
constexpr std::uint64_t fetch_pause_ms = 1'000;
/// After its download, a peer verifies and loads the snapshot without showing progress. It then needs the log entries
/// that follow the snapshot, so this node postpones pruning them for install_ms + (file size / install_bytes_per_ms)
/// milliseconds.
constexpr std::uint64_t install_ms = 5'000;
constexpr std::uint64_t install_bytes_per_ms = 20'000;
/// A snapshot can start only at a checkpoint. A follower that wants one asks the leader for one at this interval.
constexpr std::uint64_t checkpoint_request_ms = 250;

/// Requests a snapshot of batch `index` or a later one. Returns false if an earlier request already covers it.
bool require_snapshot(SnapshotControl& control, std::uint64_t index) {
  if (control.needed.load(std::memory_order_relaxed) >= index) return false;
  control.needed.store(index, std::memory_order_relaxed);
  return true;
}

struct EmptyBatchSource final : BatchSource {
  Result<BatchView> batch(consensus::Index, const consensus::Entry&) override {
    return fail(ErrorCode::incomplete, "cannot read a log batch while encoding an InstallSnapshot message");
  }
};

}  // namespace

SnapshotTransfer::SnapshotTransfer(Context& context, DivergenceMonitor& divergence,
                                   const std::optional<consensus::Snapshot>& newest)
    : context_(context),
      divergence_(divergence),
      retention_(context, newest),
      fetch_(context.disk, context.directory, context.writer.hard_state().cluster_id,
             std::bind_front(&JournalWriter::run_in_background, &context.writer)) {}

Result<int> SnapshotTransfer::retain(bool lacks_space, consensus::Update& update) {
  ask_for_checkpoint();
  // A peer that is downloading a snapshot needs that file and the log after it, so prune only if the disk is full.
  const bool waits = awaits_receiver() && !lacks_space;
  return retention_.keep(waits ? 0 : context_.is_sole_voter() ? UINT64_MAX : divergence_.agreed_batch(), update);
}

/// Returns true if pruning must wait, because a peer is still using an older snapshot to catch up. The wait ends when
/// that peer's log reaches the new snapshot, or when the peer stops making progress.
bool SnapshotTransfer::awaits_receiver() {
  if (control_ == nullptr || receivers_.empty()) return false;
  const std::uint64_t now_ms = context_.state.now_ms();
  bool waits = false;
  for (auto& [peer, receiver] : receivers_) {
    if (now_ms >= receiver.hold_until_ms) continue;
    const auto progress = context_.engine.progress(peer);
    if (progress && std::exchange(receiver.match_index, progress->match_index) < progress->match_index) {
      const bool has_caught_up =
          receiver.match_index >= std::max(control_->published.read(), receiver.fetched.first + 1);
      receiver.hold_until_ms = has_caught_up ? 0 : std::max(receiver.hold_until_ms, now_ms + fetch_pause_ms);
    }
    waits = waits || now_ms < receiver.hold_until_ms;
  }
  return waits;
}

void SnapshotTransfer::ask_for_checkpoint() {
  if (control_ == nullptr || !control_->wanted.load(std::memory_order_relaxed)) return ask_at_ms_.reset();
  const consensus::Status& status = context_.engine.status();
  const std::uint64_t now_ms = context_.state.now_ms();
  if (status.role != consensus::Role::follower || status.leader == 0 || now_ms < ask_at_ms_.value_or(0)) return;
  // A snapshot can start only at a checkpoint, so ask the leader to append one. A busy leader soon reaches
  // one without being asked, so the first call only starts a timer.
  if (std::exchange(ask_at_ms_, now_ms + checkpoint_request_ms))
    context_.peers.send(status.leader, PeerFrameKind::batch_fetch,
                        object_bytes(BatchFetch{.first = 1, .flags = batch_fetch_checkpoint}));
}

void SnapshotTransfer::request_checkpoint() {
  if (control_ != nullptr) control_->checkpoint_wanted.store(true, std::memory_order_relaxed);
}

/// Called when the snapshot of batch `index` was unreadable here or arrived corrupt at `peer`. If that is the newest
/// snapshot, schedules a new one to send instead.
void SnapshotTransfer::replace(std::uint64_t index, consensus::NodeId peer) {
  if (control_ == nullptr || !retention_.newest() || retention_.newest()->mark.index != index) return;
  receivers_[peer] = {.fetched = {index, UINT64_MAX}};
  if (!require_snapshot(*control_, index + 1)) return;
  log(LogLevel::warning, "cluster",
      "{}/{} is unreadable or arrived corrupt at node {}; taking a new snapshot; check both disks", context_.directory,
      snapshot_name(index), peer);
}

void SnapshotTransfer::offer_to(consensus::NodeId peer) {
  if (has_agreed_snapshot()) {
    EmptyBatchSource no_batches;
    context_.peers.send({peer, consensus::InstallRequest{context_.engine.status().term, *retention_.newest()}},
                        no_batches);
  } else if (control_ != nullptr && !divergence_.is_fenced()) {
    require_snapshot(*control_, 1);
  }
}

/// Returns true if the newest snapshot may be offered to peers. A majority must have agreed on its state hash, which is
/// the case once the hard state lists the snapshot. A member that has stopped applying the log offers none.
bool SnapshotTransfer::has_agreed_snapshot() const {
  return !divergence_.is_fenced() && !context_.is_log_only && retention_.newest() &&
         retention_.newest()->mark.index <= context_.writer.hard_state().snapshot_index;
}

void SnapshotTransfer::on_snapshot_fetch(consensus::NodeId peer, const SnapshotPiece& wanted) {
  if (!context_.state.is_working() || !context_.may_read_for_peer()) return;
  if (wanted.rejected != 0) return replace(wanted.index, peer);
  // The journal is not pruned while a peer downloads a snapshot. Extend that pause only when the peer makes progress.
  // Otherwise a download that keeps restarting would block pruning forever.
  if (Receiver& receiver = receivers_[peer]; std::pair(wanted.index, wanted.offset) > receiver.fetched) {
    const auto& newest = retention_.newest();
    const std::uint64_t end = wanted.offset + wanted.length;
    const bool is_last = newest && end == decode_manifest(newest->manifest).value_or(SnapshotManifest{}).file_bytes;
    receiver.fetched = {wanted.index, wanted.offset};
    receiver.hold_until_ms =
        context_.state.now_ms() + (is_last ? install_ms + end / install_bytes_per_ms : fetch_pause_ms);
  }
  struct Reply {
    std::string body;
    bool is_read = false;
  };
  const auto reply = std::make_shared<Reply>();
  context_.writer.run_in_background(
      [=, this] { reply->is_read = read_piece_of(context_.disk, context_.directory, wanted, reply->body); },
      [=, this] {
        if (!reply->is_read) replace(wanted.index, peer);
        context_.peers.send(peer, PeerFrameKind::snapshot_piece, std::as_bytes(std::span(reply->body)));
      });
}

bool SnapshotTransfer::take_offer(consensus::Message& message) {
  auto* const request = std::get_if<consensus::InstallRequest>(&message.body);
  const consensus::Status& status = context_.engine.status();
  if (request == nullptr || request->term < status.term) return false;
  if (request->snapshot.mark.index <= status.commit_index || status.installing) return status.installing;
  fetch_.offer(message.peer, std::move(*request), context_.state.now().steady_ns);
  return true;
}

int SnapshotTransfer::download() {
  fetch_.drop_through(context_.engine.status().commit_index);
  return fetch_.work(context_.state.now().steady_ns, [this](consensus::NodeId peer, const SnapshotPiece& wanted) {
    context_.peers.send(peer, PeerFrameKind::snapshot_fetch, object_bytes(wanted));
  });
}

void SnapshotTransfer::on_snapshot_piece(const SnapshotPiece& piece, std::span<const std::byte> bytes) {
  if (context_.state.is_working()) fetch_.take_piece(piece, bytes, context_.state.now().steady_ns);
}

void SnapshotTransfer::install(const consensus::Snapshot& snapshot) {
  const auto manifest = decode_manifest(snapshot.manifest);
  LOCKSTEP_ASSERT(manifest.has_value(), "an installed snapshot must have a valid manifest");
  auto decided = commit_install(context_.disk, context_.directory, context_.writer.hard_state().cluster_id,
                                manifest->chain, manifest->digest, base_of(snapshot.mark));
  if (!decided) return context_.state.fail_with(decided.error());
  log(LogLevel::info, "cluster",
      "installing the snapshot of batch {} in place of the local journal, which ends at batch {}", manifest->index,
      context_.writer.appended_index());
  context_.state.request_reopening();
}

}  // namespace lockstep::cluster
