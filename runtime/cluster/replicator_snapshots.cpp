// SPDX-License-Identifier: Apache-2.0
// Replicator: snapshot retention and transfer.
#include "base/log.hpp"
#include "journal/snapshot/snapshot_install.hpp"
#include "lockstep/detail/assert.hpp"
#include "runtime/cluster/replicator.hpp"

namespace lockstep::cluster {

namespace {

/// A peer's download counts as inactive after this long without progress.
constexpr std::uint64_t fetch_pause_ms = 1'000;

}  // namespace

int Replicator::keep_snapshots() {
  if (has_ended()) return 0;
  if (parts_.is_log_only) return compact_engine_log();
  // Defer new snapshots during a peer's download. They would prune its snapshot and the log after it.
  const bool waits = now_ms_ < hold_snapshots_until_ms_ && !lacks_space();
  const auto kept = retention_.keep(parts_.engine, waits ? 0 : parts_.agreement.agreed_batch(), now_ms_, update_);
  accept(kept ? Result<void>{} : std::unexpected(kept.error()));
  return kept.value_or(0) + run_actions();
}

/// Intercepts a snapshot offer that must be downloaded before the engine sees it. Returns true if it consumed the
/// message. The engine handles stale offers itself.
bool Replicator::take_offer(consensus::Message& message) {
  auto* const request = std::get_if<consensus::InstallRequest>(&message.body);
  const consensus::Status& status = parts_.engine.status();
  if (request == nullptr || request->term < status.term) return false;
  if (request->snapshot.mark.index <= status.commit_index || status.installing) return status.installing;
  fetch_.offer(message.peer, std::move(*request), now_ns_);
  return true;
}

/// Advances the download and passes the verified snapshot to the engine, which installs or ignores it.
int Replicator::fetch_snapshot(const Now& now) {
  if (has_ended()) return 0;
  fetch_.drop_through(parts_.engine.status().commit_index);
  const int done = fetch_.work(now.steady_ns, [this](consensus::NodeId peer, const SnapshotPiece& wanted) {
    parts_.peers.send(peer, PeerFrameKind::snapshot_fetch, object_bytes(wanted));
  });
  auto whole = fetch_.take();
  if (!whole) return done;
  const auto taken = parts_.engine.receive(now_ms_, std::move(*whole), update_);
  if (!taken && taken.error().code == ErrorCode::corrupt)
    log(LogLevel::error, "cluster", "{}", taken.error().message);
  else
    accept(taken);
  return done + 1 + run_actions();
}

void Replicator::on_snapshot_fetch(consensus::NodeId peer, const SnapshotPiece& wanted) {
  if (!is_working()) return;
  // Only progress extends the hold, so a peer that keeps restarting its download cannot block pruning.
  const std::pair asked(wanted.index, wanted.offset);
  if (auto& furthest = fetched_up_to_[peer]; asked > furthest)
    furthest = asked, hold_snapshots_until_ms_ = now_ms_ + fetch_pause_ms;
  std::string body;
  read_piece_of(parts_.disk, parts_.directory, wanted, body);
  parts_.peers.send(peer, PeerFrameKind::snapshot_piece, std::as_bytes(std::span(body)));
}

void Replicator::on_snapshot_piece(consensus::NodeId, const SnapshotPiece& piece, std::span<const std::byte> bytes) {
  if (is_working()) fetch_.take_piece(piece, bytes, now_ns_);
}

/// Persists the install decision and stops the replicator. The node reopens from the snapshot, so the remaining actions
/// are dropped.
bool Replicator::run(const InstallAction& action) {
  const auto manifest = decode_manifest(action.snapshot.manifest);
  LOCKSTEP_ASSERT(manifest.has_value(), "an installed snapshot must have a valid manifest");
  auto decided = commit_install(parts_.disk, parts_.directory, parts_.writer.hard_state().cluster_id, manifest->chain,
                                manifest->digest, base_of(action.snapshot.mark));
  if (!decided) {
    fail_with(decided.error());
    return false;
  }
  log(LogLevel::info, "cluster",
      "installing the snapshot of batch {} in place of the local journal, which ends at batch {}", manifest->index,
      parts_.writer.appended_index());
  wants_reopening_.store(true, std::memory_order_release);
  parts_.leadership.stamping.store(false, std::memory_order_relaxed);
  return false;
}

}  // namespace lockstep::cluster
