// SPDX-License-Identifier: Apache-2.0
#include "cluster/recovery/journal_repair.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "base/log.hpp"
#include "cluster/recovery/member_state.hpp"
#include "journal/format/directory.hpp"
#include "journal/format/hash_log.hpp"
#include "journal/repair/repair.hpp"
#include "journal/repair/skips.hpp"
#include "journal/snapshot/snapshot_install.hpp"

namespace lockstep::cluster {

namespace {

/// A stalled repair is logged after every peer has been asked this many times without success (about one second).
constexpr int backoffs_before_warning = 10;

/// Returns the least space that a batch can take in a rebuilt segment.
std::uint64_t least_bytes_of(std::size_t payload_bytes, const HardState& state) {
  const bool has_groups = (state.flags & hard_state_has_groups) != 0;
  return has_groups ? sizeof(GroupItem) + payload_bytes : block_total_bytes(payload_bytes);
}

}  // namespace

JournalRepair::JournalRepair(PeerMesh& peers, Disk& disk, Recovered recovered, CorruptLog left)
    : peers_(peers),
      disk_(disk),
      recovered_(std::move(recovered)),
      log_(std::move(left)),
      repair_source_(disk, recovered_.directory, peers.max_body()),
      fetch_(disk, recovered_.directory, state().cluster_id,
             [](const auto& work, const auto& done) {
               work();
               done();
             }),
      gaps_(recovered_.gaps.begin(), recovered_.gaps.end()),
      first_gap_(gaps_.front()) {
  peers_.set_local_state({.is_empty = false, .has_leader_contact = false, .leads = false});
  for (const Gap& gap : gaps_)
    if (!gap.lacks_snapshot)
      log(LogLevel::warning, "cluster", "{}/{}; repairing from peers", recovered_.directory, describe(gap));
  begin_gap();
}

/// Tells the peer the last index that each member is known to have acknowledged. A cluster's first election waits for
/// this report from every member, including one that is repairing its journal.
void JournalRepair::on_connected(consensus::NodeId peer, bool /*is_log_only*/) {
  ProgressBody report;
  report.acknowledged = state().acknowledged;
  peers_.send(peer, PeerFrameKind::progress, object_bytes(report));
}

int JournalRepair::do_work(const Now& now) {
  now_ns_ = now.steady_ns;
  int done = peers_.poll(now, *this);
  if (!has_ended()) done += advance();
  peers_.flush();
  const std::int64_t own_ns = asked_ != 0 ? asked_ns_ + retry_ns : backoff_until_ns_;
  deadline_ns_ = std::min({peers_.deadline_ns(), fetch_.deadline_ns(), std::max(own_ns, now_ns_ + 1'000'000)});
  return done;
}

int JournalRepair::advance() {
  if (gaps_.empty()) {
    finish();
    return 1;
  }
  if (needs_batches() && (is_filled() || gathered_bytes_ >= segment_bytes_)) {
    fill();
    return 1;
  }
  if (strategy_ == Strategy::end && leader_status_) {
    end_before();
    return 1;
  }
  const int done = strategy_ == Strategy::install && leader_status_ ? fetch_snapshot() : 0;
  send_request();
  return done;
}

/// Chooses how to repair the next range of missing batches (gap), and starts that repair.
void JournalRepair::begin_gap() {
  if (gaps_.empty()) return;
  restart_fetch();
  Gap& gap = gaps_.front();
  if (gap.lacks_snapshot) return switch_to_snapshot(gap.cause);
  publish_progress("requesting batches");
  up_to_snapshot_ = !gap.chain && gap.before.index < state().snapshot_index;
  if (up_to_snapshot_) {
    gap.last_index = state().snapshot_index;
    gap.chain = state().snapshot_chain;
  }
  if (!gap.chain) return fall_back("cannot tell how many batches the journal has lost at its end");
  if (segment_bytes_ == 0 || !knows_segment_start()) fall_back("the start of the corrupt segment is unknown");
}

/// Discards the batches fetched so far and requests the missing range again from its start, trying every peer.
void JournalRepair::restart_fetch() {
  const Gap& gap = gaps_.front();
  strategy_ = Strategy::fill;
  tried_peers_.clear();
  pruned_peers_ = 0;
  gathered_.clear();
  gathered_bytes_ = 0;
  position_ = gap.before;
  segment_bytes_ = segment_bytes_of(disk_, recovered_.directory, gap).value_or(0);
}

/// Returns true if it is known at which batch the first gap starts. That is unknown if the gap is at the very start of
/// a pruned journal, where no earlier batch remains.
bool JournalRepair::knows_segment_start() const {
  return gaps_.front().before.index != 0 || state().oldest_segment_id == 1;
}

bool JournalRepair::matches_chain(const BatchHeader& batch) const {
  const Gap& gap = gaps_.front();
  return batch.prev_chain == position_.chain && batch.first_seq == position_.seq + 1 &&
         (batch.index < gap.last_index || !gap.chain || batch.chain == *gap.chain);
}

void JournalRepair::on_batch_piece(consensus::NodeId peer, const BatchPieceView& reply) {
  const BatchPiece& piece = reply.piece;
  if (has_ended()) return;
  const bool leads = piece.term != 0;
  if (leads && piece.term >= state().term && piece.committed != 0)
    leader_status_ = LeaderStatus{peer, piece.term, piece.committed, piece.last_index};
  // Send our higher term to the stale leader so that it steps down. Our vote requests may never have reached it.
  if (leads && piece.term < state().term)
    peers_.send(peer, PeerFrameKind::append_reply, object_bytes(AppendReplyBody{state().term, 0, 0}));
  if (peer != asked_) return;
  asked_ = 0;
  if (needs_batches() && piece.first == position_.index + 1) return take_batches(peer, reply);
  tried_peers_.insert(peer);
}

void JournalRepair::take_batches(consensus::NodeId peer, const BatchPieceView& reply) {
  const bool is_intact = (reply.piece.flags & batch_piece_intact) != 0;
  const bool has_end = gaps_.front().chain.has_value();
  const bool reaches_end =
      has_end && !reply.batches.empty() && reply.batches.back().batch.header->chain == *gaps_.front().chain;

  for (const StoredBatch& given : reply.batches) {
    if (is_filled()) break;
    const BatchView& batch = given.batch;

    // Decide whether to trust the batch. A sender with a corrupt journal may still serve batches that Raft truncated.
    // * A committed batch is trusted if the sender's journal is intact. It is also trusted if we know the chain hash
    //   that the missing range must end with, because that hash will verify it.
    // * An uncommitted batch is trusted only if this reply ends with that hash.
    const bool is_committed = batch.header->index <= reply.piece.committed;
    const bool is_proven = (is_committed ? has_end : reaches_end) && matches_chain(*batch.header);
    if (!(is_intact && is_committed) && !is_proven) {
      tried_peers_.insert(peer);
      return;
    }
    if (!matches_chain(*batch.header)) {
      if (has_end)
        fall_back(fmt::format("a peer's committed batch {} conflicts with the local journal", batch.header->index));
      else
        rewind_to_committed();
      return;
    }

    gathered_.push_back(
        {*batch.header, {batch.payload.begin(), batch.payload.end()}, given.term, is_intact && is_committed});
    gathered_bytes_ += least_bytes_of(batch.payload.size(), state());
    position_ = position_after(*batch.header);
  }

  if (!reply.batches.empty()) {
    tried_peers_.clear();
    pruned_peers_ = 0;
    backoffs_ = 0;
    return publish_progress("fetching batches");
  }
  tried_peers_.insert(peer);
  pruned_peers_ += (reply.piece.flags & batch_piece_pruned) != 0 ? 1 : 0;
}

/// Replaces the hard state on disk. Fails the repair and returns false on an error.
bool JournalRepair::store(const HardState& next) {
  const auto stored = recovered_.hard_state.store(next);
  if (!stored) fail_with(stored.error());
  return stored.has_value();
}

/// Raises the stored term to `newest`, the highest term fetched from peers, because no log entry may be newer than the
/// current term. Also records a vote for itself, so that this node cannot vote a second time in that term.
bool JournalRepair::note_term(consensus::Term newest) {
  if (newest <= state().term) return true;
  HardState next = state();
  next.term = newest;
  next.voted_for = stored_vote(next.node_id());
  return store(next);
}

void JournalRepair::fill() {
  consensus::Term newest = 0;
  for (const Gathered& each : gathered_) newest = std::max(newest, each.term);
  if (!note_term(newest)) return;

  Gap& gap = gaps_.front();
  std::vector<StoredBatch> batches;
  batches.reserve(gathered_.size());
  for (const Gathered& each : gathered_)
    batches.push_back({{&each.header, each.payload}, each.term, each.is_committed});

  repair_source_.forget();
  Gap to_fill = gap;
  if (up_to_snapshot_) to_fill.chain.reset();  // The journal has no block after this gap to check the hash against.
  const auto filled = fill_gap(disk_, recovered_.directory, to_fill, batches);
  if (!filled && filled.error().code == ErrorCode::diverged) return fall_back(filled.error().message);
  if (!filled) return fail_with(filled.error());
  log(LogLevel::info, "cluster", "rewrote {}/{} with {} batches from peers", recovered_.directory,
      segment_name(gap.segment_id), *filled);

  if (*filled == gathered_.size() && is_filled()) {
    if (!gap.chain) end_ = position_;
    if (up_to_snapshot_) {
      gap.before = position_;
      gap.chain.reset();
    } else
      gaps_.pop_front();
    return begin_gap();
  }

  // The fetched batches that did not fit in this segment file go into the next one.
  if (*filled == 0 && gap.segment_id > state().newest_segment_id)
    return fall_back("the missing batches do not fit in the existing segments");
  if (*filled != 0) gap.before = position_after(gathered_[*filled - 1].header);
  ++gap.segment_id;
  for (std::size_t i = 0; i < *filled; ++i) gathered_bytes_ -= least_bytes_of(gathered_[i].payload.size(), state());
  gathered_.erase(gathered_.begin(), gathered_.begin() + static_cast<std::ptrdiff_t>(*filled));
}

/// Handles missing batches that cannot be restored in place: plans to truncate the journal before them and refetch the
/// rest from the leader. If truncation is not possible, plans to install a peer's snapshot.
void JournalRepair::fall_back(std::string_view why) {
  const Gap& gap = gaps_.front();
  // Do not truncate if the missing range is at the very start of the journal. That could discard the only record of
  // where the journal starts.
  const bool has_beginning = gap.before.index != 0 || (knows_segment_start() && !gap.chain);
  const bool may_end = segment_bytes_ != 0 && has_beginning && gap.before.index >= state().snapshot_index;
  if (!may_end) return switch_to_snapshot(why);
  log(LogLevel::warning, "cluster", "{}/{}: {}; fetching the rest of the log from the leader", recovered_.directory,
      segment_name(gap.segment_id), why);
  strategy_ = Strategy::end;
  tried_peers_.clear();
  publish_progress("waiting for a leader");
}

void JournalRepair::switch_to_snapshot(std::string_view why) {
  log(LogLevel::warning, "cluster", "{}/{}: {}; the journal must begin at a snapshot", recovered_.directory,
      segment_name(gaps_.front().segment_id), why);
  strategy_ = Strategy::install;
  tried_peers_.clear();
  publish_progress("waiting for a leader and a snapshot");
}

/// Records on disk that this node may lack batches it acknowledged. Call before discarding any batch. If no vote is
/// stored for the leader's term, also records a vote for the leader. This prevents a second vote in that term, in case
/// a restore from backup erased the first.
bool JournalRepair::begin_recovering() {
  HardState next = state();
  next.recovery_state = RecoveryState::recovering;
  next.recovery_target_index = leader_status_->last_index;
  if (next.term < leader_status_->term) {
    next.term = leader_status_->term;
    next.voted_for = 0;
  }
  if (next.term == leader_status_->term && next.voted_for == 0) next.voted_for = stored_vote(leader_status_->node);
  return store(next);
}

void JournalRepair::end_before() {
  if (begin_recovering()) refetch_from_gap(gaps_.front().chain.has_value());
}

/// Discards and refetches everything after the last batch known to be committed. This is needed when corruption has
/// destroyed a truncation record, so that truncated batches reappear and conflict with the committed log.
void JournalRepair::rewind_to_committed() {
  Gap& gap = gaps_.front();
  const JournalPosition& committed = gap.committed;
  const bool may_discard = committed.index != 0 && committed.index >= state().snapshot_index && committed != gap.before;
  const std::string why =
      fmt::format("a peer's committed batch {} does not follow the local journal", position_.index + 1);
  if (!may_discard) return switch_to_snapshot(why);
  log(LogLevel::warning, "cluster", "{}: {}; refetching everything after batch {}", recovered_.directory, why,
      committed.index);
  gap.before = committed;
  gap.segment_id = gap.committed_segment_id;
  refetch_from_gap(true);
}

/// Refetches the log from the first missing batch up to the leader's commit index. The node must restore as many
/// batches as possible before it rejoins Raft, because a Raft leader assumes that a follower never loses entries that
/// it has acknowledged.
void JournalRepair::refetch_from_gap(bool must_truncate) {
  Gap& gap = gaps_.front();
  repair_source_.forget();
  if (must_truncate)
    if (auto ended = end_before_gap(disk_, recovered_.directory, recovered_.hard_state, gap); !ended)
      return fail_with(ended.error());
  gaps_.resize(1);
  gap.chain.reset();
  gap.term_after = 0;
  gap.header = Gap::Header::valid;
  gap.last_index = std::max({gap.before.index, leader_status_->committed, log_.commit_index});
  restart_fetch();
  publish_progress("requesting the journal tail");
}

/// Updates the hard state's last durable batch to the end of the repaired journal. The old value may refer to a batch
/// that the repair truncated.
bool JournalRepair::note_end() {
  HardState next = state();
  next.durable_index = end_->index;
  next.durable_chain = end_->chain;
  return store(next);
}

/// Call only once a leader is known. Until then, a peer may need the segments that this member would give up.
int JournalRepair::fetch_snapshot() {
  // A peer's snapshot replaces the whole journal. The member's own one keeps the part after the damage.
  const bool tries_own_snapshot = !std::exchange(has_tried_own_snapshot_, true) && !gaps_.front().lacks_snapshot;
  if (tries_own_snapshot && give_up_history("the missing batches cannot be restored")) return 1;

  if (const auto fetching = fetch_.progress();
      fetching && peers_.is_receiving(fetching->peer, PeerFrameKind::snapshot_piece))
    fetch_.note_progress(now_ns_);
  const int done = fetch_.work(now_ns_, [this](consensus::NodeId peer, const SnapshotPiece& wanted) {
    peers_.send(peer, PeerFrameKind::snapshot_fetch, object_bytes(wanted));
  });
  const auto whole = fetch_.take();
  if (whole) install(std::get<consensus::InstallRequest>(whole->body).snapshot);
  return done;
}

/// Schedules the snapshot install. First drops the stored state hashes that are newer than the snapshot. Otherwise
/// recovery would report their batches as missing, although the leader will resend them.
void JournalRepair::install(const consensus::Snapshot& snapshot) {
  if (!begin_recovering() || !note_term(snapshot.mark.term)) return;
  const SnapshotManifest manifest = decode_manifest(snapshot.manifest).value();
  const auto roots = HashLog::open(disk_, recovered_.directory, state().cluster_id, state().replica_id, manifest.index);
  if (!roots) return fail_with(roots.error());
  // Clear the stored snapshot digest. The fetched snapshot may be identical to the local one, and startup would then
  // assume that it is already installed.
  HardState next = state();
  next.snapshot_digest = {};
  if (!store(next)) return;
  if (auto decided = commit_install(disk_, recovered_.directory, state().cluster_id, manifest.chain, manifest.digest,
                                    base_of(snapshot.mark));
      !decided)
    return fail_with(decided.error());
  log(LogLevel::info, "cluster", "{}: installing a peer's snapshot of batch {} in place of the journal",
      recovered_.directory, manifest.index);
  wants_reopening_.store(true, std::memory_order_release);
}

/// Rescans the journal. Restarts the node if no batches are missing, and otherwise repairs the next missing range.
void JournalRepair::finish() {
  if (end_ && !note_end()) return;
  auto left = find_gaps(disk_, recovered_.directory);
  if (!left) return fail_with(left.error());
  if (left->empty()) {
    publish_progress("repaired");
    return wants_reopening_.store(true, std::memory_order_release);
  }
  const Gap& next = left->front();
  if (next.segment_id == first_gap_.segment_id && next.before == first_gap_.before)
    return fail_with(
        {ErrorCode::corrupt, fmt::format("{}/{}, even after repair; check the disk and replace this member with "
                                         "'lockstep cluster add' and 'lockstep cluster remove'",
                                         recovered_.directory, describe(next))});
  // Batches were fetched only up to the leader's commit index, which can lag after an election. If later batches are
  // still missing, wait and then ask the leader for its commit index again.
  if (end_ && next.before == *end_) {
    leader_status_.reset();
    backoff_until_ns_ = now_ns_ + backoff_ns;
  }
  first_gap_ = next;
  gaps_.assign(left->begin(), left->end());
  begin_gap();
}

/// Sends the next request. Peers are tried in order, with one request outstanding.
void JournalRepair::send_request() {
  if (has_ended()) return;
  // While a snapshot is downloading from a connected peer, a request is needed only to learn the leader's term and last
  // index (leader_status_).
  const auto fetching = fetch_.progress();
  if (strategy_ == Strategy::install && leader_status_ && fetching && peers_.is_connected(fetching->peer)) return;

  if (asked_ != 0) {
    if (peers_.is_receiving(asked_, PeerFrameKind::batch_piece)) asked_ns_ = now_ns_;
    if (peers_.is_connected(asked_) && now_ns_ < asked_ns_ + retry_ns) return;
    tried_peers_.insert(asked_);
    asked_ = 0;
  }
  if (now_ns_ < backoff_until_ns_) return;

  const std::vector<consensus::NodeId> connected = peers_.connected();
  const auto next =
      std::ranges::find_if(connected, [&](consensus::NodeId node) { return !tried_peers_.contains(node); });
  if (next == connected.end()) {
    const bool is_gone = strategy_ == Strategy::fill && pruned_peers_ != 0 && pruned_peers_ == tried_peers_.size();
    if (is_gone) {
      constexpr std::string_view why = "all connected peers have pruned the missing batches";
      if (!give_up_history(why)) switch_to_snapshot(why);
      return;
    }

    tried_peers_.clear();
    pruned_peers_ = 0;
    backoff_until_ns_ = now_ns_ + backoff_ns;
    if (has_asked_in_vain(connected.empty()) && give_up_history("no connected member has the missing batches")) return;
    return wait(connected.empty());
  }

  BatchFetch wanted{.first = position_.index + 1, .last = needs_batches() ? gaps_.front().last_index : 0};
  if (strategy_ == Strategy::install && leader_status_) wanted.flags = batch_fetch_snapshot;
  if (needs_batches() && gaps_.front().chain) wanted.flags = batch_fetch_proven;
  peers_.send(*next, PeerFrameKind::batch_fetch, object_bytes(wanted));
  asked_ = *next;
  asked_ns_ = now_ns_;
}

/// Call whenever no peer has sent a batch. Returns true once in each period for which that has lasted.
bool JournalRepair::has_asked_in_vain(bool is_alone) {
  constexpr std::int64_t patience_ns = 10'000'000'000;  // A peer that has the batches may still be starting.
  const bool may_get_snapshot = strategy_ == Strategy::install && leader_status_;
  if (is_alone || may_get_snapshot || backoffs_ == 0) unanswered_since_ns_ = now_ns_;
  if (now_ns_ < unanswered_since_ns_ + patience_ns) return false;

  unanswered_since_ns_ = now_ns_;
  return true;
}

/// Returns true if that has ended this repair.
bool JournalRepair::give_up_history(std::string_view why) {
  const Result<std::string> pruned = give_up_lost_history(disk_, recovered_.directory, recovered_.hard_state);
  if (!pruned) {
    fail_with(pruned.error());
    return true;
  }
  if (pruned->empty()) return false;

  log(LogLevel::warning, "cluster", "{}: {}; {}", recovered_.directory, why, *pruned);
  repair_source_.forget();
  wants_reopening_.store(true, std::memory_order_release);
  return true;
}

/// Publishes why the repair is stalled, and logs the reason if the stall persists.
void JournalRepair::wait(bool is_alone) {
  const std::string_view waits = is_alone          ? "waiting for another member"
                                 : needs_batches() ? "waiting for a member that has the missing batches"
                                 : leader_status_  ? "waiting for peers to take a snapshot at their next checkpoint"
                                                   : "waiting for a leader";
  publish_progress(waits);
  if (++backoffs_ < backoffs_before_warning || waits == logged_reason_) return;
  logged_reason_ = waits;
  log(LogLevel::warning, "cluster", "{}: journal repair is {}", recovered_.directory, waits);
}

Result<void> JournalRepair::on_frame(consensus::NodeId peer, PeerFrameKind kind, std::span<const std::byte> body) {
  if (kind == PeerFrameKind::install_request) {
    auto request = LOCKSTEP_TRY(read_install_request(body));
    if (!has_ended() && strategy_ == Strategy::install) fetch_.offer(peer, std::move(request), now_ns_);
  } else if (kind == PeerFrameKind::snapshot_piece) {
    const SnapshotPiece piece = LOCKSTEP_TRY(read_snapshot_piece(body));
    if (!has_ended()) fetch_.take_piece(piece, body.subspan(sizeof piece), now_ns_);
  } else if (kind == PeerFrameKind::batch_fetch) {
    on_batch_fetch(peer, LOCKSTEP_TRY(read_batch_fetch(body)));
  } else if (kind == PeerFrameKind::batch_piece) {
    on_batch_piece(peer, LOCKSTEP_TRY(read_batch_piece(body)));
  } else if (kind == PeerFrameKind::removed) {
    on_removed(peer, LOCKSTEP_TRY(read_removed(body)).index);
  } else if (kind == PeerFrameKind::skip) {
    // The repaired batches are replayed before the member connects to its peers again.
    const Skip skip = LOCKSTEP_TRY(read_skip(body));
    if (const auto stored = store_skip(disk_, recovered_.directory, skip); !stored) fail_with(stored.error());
  }
  return {};
}

/// Serves readable batches to a peer while this journal is itself under repair. The peer must verify them.
void JournalRepair::on_batch_fetch(consensus::NodeId peer, const BatchFetch& wanted) {
  std::string body;
  if (has_ended()) return;
  // Ignore errors: the local journal is already known to be corrupt.
  static_cast<void>(repair_source_.take(peer, wanted, {.committed = log_.commit_index}, UINT64_MAX, body));
  peers_.send(peer, PeerFrameKind::batch_piece, std::as_bytes(std::span(body)));
}

void JournalRepair::on_removed(consensus::NodeId peer, consensus::Index index) {
  if (has_ended() || index < log_.members_index) return;
  fail_with(note_removal(disk_, recovered_.directory, state().node_id(), index, peer));
}

RepairProgress JournalRepair::progress() const {
  const std::lock_guard lock(progress_mutex_);
  return progress_;
}

void JournalRepair::publish_progress(std::string_view activity) {
  const std::lock_guard lock(progress_mutex_);
  progress_ = {.gaps = gaps_.size(), .activity = std::string(activity)};
  if (gaps_.empty()) return;
  const Gap& gap = gaps_.front();
  progress_.first = gap.before.index + 1;
  progress_.last = gap.last_index;
  progress_.fetched = position_.index - gap.before.index;
}

void JournalRepair::fail_with(Error error) {
  if (failed_.load(std::memory_order_relaxed)) return;
  failure_ = std::move(error);
  failed_.store(true, std::memory_order_release);
}

}  // namespace lockstep::cluster
