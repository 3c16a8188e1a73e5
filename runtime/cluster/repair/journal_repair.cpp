// SPDX-License-Identifier: Apache-2.0
#include "runtime/cluster/repair/journal_repair.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "base/log.hpp"
#include "journal/format/directory.hpp"
#include "journal/format/hash_log.hpp"
#include "journal/repair/repair.hpp"
#include "journal/snapshot/snapshot_install.hpp"
#include "runtime/cluster/divergence/evidence.hpp"

namespace lockstep::cluster {

namespace {

/// About a second of them, after which an operator is told.
constexpr int rests_until_said = 10;

}  // namespace

JournalRepair::JournalRepair(PeerMesh& peers, Disk& disk, Recovered recovered, CorruptLog left)
    : peers_(peers),
      disk_(disk),
      recovered_(std::move(recovered)),
      log_(std::move(left)),
      repair_source_(disk, recovered_.directory, peers.max_body()),
      fetch_(disk, recovered_.directory, state().cluster_id),
      gaps_(recovered_.gaps.begin(), recovered_.gaps.end()),
      first_gap_(gaps_.front()) {
  peers_.say_state({.is_empty = false, .hears_leader = false, .leads = false});
  for (const Gap& gap : gaps_)
    log(LogLevel::warning, "cluster", "{}/{}; it is mended from the other members", recovered_.directory,
        describe(gap));
  begin_gap();
}

int JournalRepair::do_work(const Now& now) {
  now_ns_ = now.steady_ns;
  int done = peers_.poll(now, *this);
  if (!has_ended()) done += carry_on();
  peers_.flush();
  const std::int64_t own_ns = asked_ != 0 ? asked_ns_ + ask_again_ns : rest_until_ns_;
  deadline_ns_ = std::min({peers_.deadline_ns(), fetch_.deadline_ns(), std::max(own_ns, now_ns_ + 1'000'000)});
  return done;
}

int JournalRepair::carry_on() {
  if (gaps_.empty()) return finish(), 1;
  if (needs_batches() && (is_filled() || gathered_bytes_ >= segment_bytes_)) return fill(), 1;
  if (way_ == Way::end && word_) return end_before(), 1;
  const int done = way_ == Way::install && word_ ? fetch_snapshot() : 0;
  ask();
  return done;
}

/// How the next hole is to be closed, as far as can be told beforehand.
void JournalRepair::begin_gap() {
  if (gaps_.empty()) return;
  gather_again();
  Gap& gap = gaps_.front();
  tell("asks for batches");
  up_to_snapshot_ = !gap.chain && gap.before.index < state().snapshot_index;
  if (up_to_snapshot_) {
    gap.last_index = state().snapshot_index;
    gap.chain = state().snapshot_chain;
  }
  if (!gap.chain) return take_other_way("nothing here tells how far the history went");
  if (segment_bytes_ == 0 || !knows_beginning()) take_other_way("nothing here tells what the segment began with");
}

/// From the beginning of the hole in front on, of whoever may have its batches.
void JournalRepair::gather_again() {
  const Gap& gap = gaps_.front();
  way_ = Way::fill;
  passed_over_.clear();
  without_ = 0;
  gathered_.clear();
  gathered_bytes_ = 0;
  position_ = gap.before;
  segment_bytes_ = segment_bytes_of(disk_, recovered_.directory, gap).value_or(0);
}

/// Where a pruned journal's beginning is damaged, nothing says from which batch on it was there.
bool JournalRepair::knows_beginning() const {
  return gaps_.front().before.index != 0 || state().oldest_segment_id == 1;
}

bool JournalRepair::belongs_here(const BatchHeader& batch) const {
  const Gap& gap = gaps_.front();
  return batch.prev_chain == position_.chain && batch.first_seq == position_.seq + 1 &&
         (batch.index < gap.last_index || !gap.chain || batch.chain == *gap.chain);
}

void JournalRepair::on_batch_piece(consensus::NodeId peer, const BatchPieceView& reply) {
  const BatchPiece& piece = reply.piece;
  if (has_ended()) return;
  const bool leads = piece.term != 0;
  if (leads && piece.term >= state().term && piece.committed != 0)
    word_ = LeadersWord{peer, piece.term, piece.committed, piece.last_index};
  // Who leads has to know of this one's term, which may be a candidacy that nobody heard of.
  if (leads && piece.term < state().term)
    peers_.send(peer, PeerFrameKind::append_reply, object_bytes(AppendReplyBody{state().term, 0, 0}));
  if (peer != asked_) return;
  asked_ = 0;
  if (needs_batches() && piece.first == position_.index + 1) return take_batches(peer, reply);
  passed_over_.insert(peer);
}

void JournalRepair::take_batches(consensus::NodeId peer, const BatchPieceView& reply) {
  const bool is_whole = (reply.piece.flags & batch_piece_whole) != 0;
  const bool has_end = gaps_.front().chain.has_value();
  const bool reaches_end =
      has_end && !reply.batches.empty() && reply.batches.back().batch.header->chain == *gaps_.front().chain;
  for (const StoredBatch& given : reply.batches) {
    if (is_filled()) break;
    const BatchView& batch = given.batch;
    // No chain behind the hole proves what comes: it has to be the history by its sender's word. What is not known to
    // be committed may have lost an election: only with all up to the hole's end it is known for what stood there. The
    // order that took it back may be hidden in its giver's own damage.
    const bool is_committed = batch.header->index <= reply.piece.committed;
    const bool is_proven = (is_committed ? has_end : reaches_end) && belongs_here(*batch.header);
    if (!(is_whole && is_committed) && !is_proven) return static_cast<void>(passed_over_.insert(peer));
    if (!belongs_here(*batch.header)) {
      if (has_end)
        take_other_way(fmt::format("batch {}, as it was committed, is not what stood here", batch.header->index));
      else
        rewind_to();
      return;
    }
    gathered_.push_back(
        {*batch.header, {batch.payload.begin(), batch.payload.end()}, given.term, is_whole && is_committed});
    gathered_bytes_ += block_total_bytes(batch.payload.size());
    position_ = position_after(*batch.header);
  }
  if (!reply.batches.empty()) {
    passed_over_.clear();
    without_ = 0;
    rests_ = 0;
    return tell("fetches batches");
  }
  passed_over_.insert(peer);
  without_ += (reply.piece.flags & batch_piece_pruned) != 0 ? 1 : 0;
}

/// What was committed may be of a later term than this directory knows. An engine takes nothing of a term that it has
/// not heard of; in that one this node has not voted, and will not.
bool JournalRepair::note_term(consensus::Term newest) {
  if (newest <= state().term) return true;
  HardState next = state();
  next.term = newest;
  next.voted_for = stored_vote(static_cast<consensus::NodeId>(next.replica_id));
  auto stored = recovered_.hard_state.store(next);
  if (!stored) fail_with(stored.error());
  return stored.has_value();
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
  if (up_to_snapshot_) to_fill.chain.reset();  // what stands behind it here does not follow from that
  const auto filled = fill_gap(disk_, recovered_.directory, to_fill, batches);
  if (!filled && filled.error().code == ErrorCode::diverged) return take_other_way(filled.error().message);
  if (!filled) return fail_with(filled.error());
  log(LogLevel::info, "cluster", "{}/{} is written anew, with {} batches from other members", recovered_.directory,
      segment_name(gap.segment_id), *filled);
  if (*filled == gathered_.size() && is_filled()) {
    if (!gap.chain) end_ = position_;
    if (up_to_snapshot_)
      gap.before = position_, gap.chain.reset();
    else
      gaps_.pop_front();
    return begin_gap();
  }
  // The others belong to the segment behind.
  if (*filled == 0 && gap.segment_id > state().newest_segment_id)
    return take_other_way("there is no room for what is missing");
  if (*filled != 0) gap.before = position_after(gathered_[*filled - 1].header);
  ++gap.segment_id;
  for (std::size_t i = 0; i < *filled; ++i) gathered_bytes_ -= block_total_bytes(gathered_[i].payload.size());
  gathered_.erase(gathered_.begin(), gathered_.begin() + static_cast<std::ptrdiff_t>(*filled));
}

/// Batches alone do not help: the journal has to end before the hole, or to begin behind it.
void JournalRepair::take_other_way(std::string_view why) {
  const Gap& gap = gaps_.front();
  // A journal without its first batches loses what tells how it began, too, when the rest is taken away.
  const bool has_beginning = gap.before.index != 0 || (knows_beginning() && !gap.chain);
  const bool may_end = segment_bytes_ != 0 && has_beginning && gap.before.index >= state().snapshot_index;
  if (!may_end) return want_snapshot(why);
  log(LogLevel::warning, "cluster", "{}/{}: {}; what is from there on is had from the leader again",
      recovered_.directory, segment_name(gap.segment_id), why);
  way_ = Way::end;
  passed_over_.clear();
  tell("waits for a leader");
}

void JournalRepair::want_snapshot(std::string_view why) {
  log(LogLevel::warning, "cluster", "{}/{}: {}; another member's snapshot is to take the journal's place",
      recovered_.directory, segment_name(gaps_.front().segment_id), why);
  way_ = Way::install;
  passed_over_.clear();
  tell("waits for a leader, and for a snapshot");
}

/// Durable before anything is given up that was acknowledged. A directory that came from a backup may have forgotten
/// whom it voted for: in the leader's term, that was the leader.
bool JournalRepair::begin_recovering() {
  HardState next = state();
  next.recovery_state = RecoveryState::recovering;
  next.recovery_target_index = word_->last_index;
  if (next.term < word_->term) next.term = word_->term, next.voted_for = 0;
  if (next.term == word_->term && next.voted_for == 0) next.voted_for = stored_vote(word_->node);
  auto stored = recovered_.hard_state.store(next);
  if (!stored) fail_with(stored.error());
  return stored.has_value();
}

void JournalRepair::end_before() {
  if (begin_recovering()) go_on_from_gap(gaps_.front().chain.has_value());
}

/// What was committed does not follow what is left before the hole: that lost an election too, and the order that took
/// it back is gone with the hole.
void JournalRepair::rewind_to() {
  Gap& gap = gaps_.front();
  const JournalPosition& committed = gap.committed;
  const bool may_go = committed.index != 0 && committed.index >= state().snapshot_index && committed != gap.before;
  const std::string why =
      fmt::format("batch {}, as it was committed, does not follow what is here", position_.index + 1);
  if (!may_go) return want_snapshot(why);
  log(LogLevel::warning, "cluster", "{}: {}; what is behind batch {} is had anew", recovered_.directory, why,
      committed.index);
  gap.before = committed;
  gap.segment_id = gap.committed_segment_id;
  go_on_from_gap(true);
}

/// By what was committed when the leader was asked. The leader takes a follower's log for as long as it ever was, so it
/// is made that long again here if it can be.
void JournalRepair::go_on_from_gap(bool must_cut) {
  Gap& gap = gaps_.front();
  repair_source_.forget();
  if (must_cut)
    if (auto ended = end_before_gap(disk_, recovered_.directory, recovered_.hard_state, gap); !ended)
      return fail_with(ended.error());
  gaps_.resize(1);
  gap.chain.reset();
  gap.term_after = 0;
  gap.header = Gap::Header::valid;
  gap.last_index = std::max({gap.before.index, word_->committed, log_.commit_index});
  gather_again();
  tell("asks for the end of the history");
}

/// What was known as durable before may have lost an election.
bool JournalRepair::note_end() {
  HardState next = state();
  next.durable_index = end_->index;
  next.durable_chain = end_->chain;
  auto stored = recovered_.hard_state.store(next);
  if (!stored) fail_with(stored.error());
  return stored.has_value();
}

int JournalRepair::fetch_snapshot() {
  const int done = fetch_.work(now_ns_, [this](consensus::NodeId peer, const SnapshotPiece& wanted) {
    peers_.send(peer, PeerFrameKind::snapshot_fetch, object_bytes(wanted));
  });
  const auto whole = fetch_.take();
  if (whole) install(std::get<consensus::InstallRequest>(whole->body).snapshot);
  return done;
}

/// Roots of batches behind the snapshot would show that those are missing; the leader sends them again.
void JournalRepair::install(const consensus::Snapshot& snapshot) {
  if (!begin_recovering() || !note_term(snapshot.mark.term)) return;
  const SnapshotManifest manifest = decode_manifest(snapshot.manifest).value();
  const auto roots = HashLog::open(disk_, recovered_.directory, state().cluster_id, state().replica_id, manifest.index);
  if (!roots) return fail_with(roots.error());
  // By its digest a start knows that a snapshot has taken the journal's place. It may be this member's own.
  HardState next = state();
  next.snapshot_digest = {};
  if (auto stored = recovered_.hard_state.store(next); !stored) return fail_with(stored.error());
  if (auto decided = decide_install(disk_, recovered_.directory, state().cluster_id, manifest.chain, manifest.digest,
                                    base_of(snapshot.mark));
      !decided)
    return fail_with(decided.error());
  log(LogLevel::info, "cluster", "{}: another member's snapshot of batch {} takes the journal's place",
      recovered_.directory, manifest.index);
  wants_reopening_.store(true, std::memory_order_release);
}

/// Looks again before it says that all is well, so that nobody is opened anew for nothing.
void JournalRepair::finish() {
  if (end_ && !note_end()) return;
  auto left = find_gaps(disk_, recovered_.directory);
  if (!left) return fail_with(left.error());
  if (left->empty()) {
    tell("is mended");
    return wants_reopening_.store(true, std::memory_order_release);
  }
  const Gap& next = left->front();
  if (next.segment_id == first_gap_.segment_id && next.before == first_gap_.before)
    return fail_with({ErrorCode::corrupt,
                      fmt::format("{}/{}, also after it was written anew; look at its disk, and replace this member "
                                  "('lockstep cluster add' a new one, 'remove' this one)",
                                  recovered_.directory, describe(next))});
  // A leader that has just begun knows of less than this member had executed.
  if (end_ && next.before == *end_) word_.reset(), rest_until_ns_ = now_ns_ + rest_ns;
  first_gap_ = next;
  gaps_.assign(left->begin(), left->end());
  begin_gap();
}

/// One peer after the other, one question at a time.
void JournalRepair::ask() {
  if (has_ended()) return;
  // A leader offers its snapshot unasked; without its word nothing is fetched. Who gives it may die.
  const auto fetching = fetch_.progress();
  if (way_ == Way::install && word_ && fetching && peers_.is_connected(fetching->peer)) return;
  if (asked_ != 0) {
    if (peers_.is_connected(asked_) && now_ns_ < asked_ns_ + ask_again_ns) return;
    passed_over_.insert(std::exchange(asked_, 0));
  }
  if (now_ns_ < rest_until_ns_) return;
  const std::vector<consensus::NodeId> connected = peers_.connected();
  const auto next =
      std::ranges::find_if(connected, [&](consensus::NodeId node) { return !passed_over_.contains(node); });
  if (next == connected.end()) {
    const bool is_gone = way_ == Way::fill && without_ != 0 && without_ == passed_over_.size();
    if (is_gone) return want_snapshot("the others have these batches no longer");
    passed_over_.clear();
    without_ = 0;
    rest_until_ns_ = now_ns_ + rest_ns;
    return wait(connected.empty());
  }
  BatchFetch wanted{.first = position_.index + 1, .last = needs_batches() ? gaps_.front().last_index : 0};
  if (way_ == Way::install && word_) wanted.flags = batch_fetch_snapshot;
  if (needs_batches() && gaps_.front().chain) wanted.flags = batch_fetch_proven;
  peers_.send(*next, PeerFrameKind::batch_fetch, object_bytes(wanted));
  asked_ = *next;
  asked_ns_ = now_ns_;
}

/// Says for what, when that takes a while.
void JournalRepair::wait(bool is_alone) {
  const std::string_view waits = is_alone          ? "waits for another member"
                                 : needs_batches() ? "waits for a member that has the batches"
                                 : word_           ? "waits for the others to take a snapshot, at their next checkpoint"
                                                   : "waits for a leader";
  tell(waits);
  if (++rests_ < rests_until_said || waits == said_) return;
  said_ = waits;
  log(LogLevel::warning, "cluster", "{}: the repair of the journal {}", recovered_.directory, waits);
}

bool JournalRepair::on_message(PeerMessage message) {
  auto* const offer = std::get_if<consensus::InstallRequest>(&message.message.body);
  if (!has_ended() && way_ == Way::install && offer != nullptr)
    fetch_.offer(message.message.peer, std::move(*offer), now_ns_);
  return true;
}

void JournalRepair::on_snapshot_piece(consensus::NodeId, const SnapshotPiece& piece, std::span<const std::byte> bytes) {
  if (!has_ended()) fetch_.take_piece(piece, bytes, now_ns_);
}

/// What is sound here may be what another lacks. It is not said to be whole, and so proves nothing by itself.
void JournalRepair::on_batch_fetch(consensus::NodeId peer, const BatchFetch& wanted) {
  std::string body;
  if (has_ended()) return;
  // Its damage is known.
  static_cast<void>(repair_source_.take(peer, wanted, {.committed = log_.commit_index}, UINT64_MAX, body));
  peers_.send(peer, PeerFrameKind::batch_piece, std::as_bytes(std::span(body)));
}

void JournalRepair::on_removed(consensus::NodeId peer, consensus::Index index) {
  if (has_ended() || index < log_.members_index) return;
  fail_with(note_removal(disk_, recovered_.directory, state().replica_id, index, peer));
}

RepairProgress JournalRepair::progress() const {
  const std::lock_guard lock(progress_mutex_);
  return progress_;
}

void JournalRepair::tell(std::string_view doing) {
  const std::lock_guard lock(progress_mutex_);
  progress_ = {.gaps = gaps_.size(), .doing = std::string(doing)};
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
