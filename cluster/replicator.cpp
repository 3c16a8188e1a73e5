// SPDX-License-Identifier: Apache-2.0
#include "cluster/replicator.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <utility>
#include <vector>

#include "base/audit.hpp"
#include "base/log.hpp"
#include "cluster/log_entry.hpp"
#include "lockstep/detail/assert.hpp"
#include "runtime/core/frames.hpp"

namespace lockstep::cluster {

namespace {

using consensus::AppendRequest;
using consensus::Role;

/// A leader normally sends its commit index along with new entries. If there are none for this long, it sends the
/// index in a message of its own, but at most once in the interval.
constexpr std::int64_t hint_after_ns = 1'000'000;
constexpr std::int64_t hint_interval_ns = 10'000'000;
/// Maintenance waits for a pause of this length between two commits, but at most for the interval.
constexpr std::int64_t maintenance_after_ns = 1'000'000;
constexpr std::int64_t maintenance_interval_ns = 10'000'000;

}  // namespace

Replicator::Replicator(Dependencies dependencies, MembershipChanger& changer, consensus::StoredState stored,
                       const JournalPosition& committed, const Options& options)
    : context_(std::move(dependencies)),
      changer_(changer),
      stored_(std::move(stored)),
      are_files_gone_(options.are_files_gone),
      bans_(options.bans),
      publisher_(context_),
      losses_(context_, stored_),
      progress_(context_, losses_, options.progress),
      transfer_(context_),
      roster_(context_, stored_),
      epochs_(context_, options.verdicts.skips.all, options.divergence.election_ms),
      verdicts_(context_, roster_, losses_, bans_ != nullptr ? *bans_ : Bans::none(), epochs_, options.verdicts),
      divergence_(context_, transfer_, verdicts_, epochs_, options.divergence),
      corruption_(context_, transfer_, progress_, options.corruption),
      gate_(context_, transfer_, divergence_, losses_),
      snapshots_(context_, divergence_, stored_.snapshot),
      repair_(context_, transfer_, snapshots_),
      sender_(context_, repair_, options.progress.election_ms),
      appender_(context_, roster_, snapshots_, repair_, sender_, committed, options.executed_batch),
      upgrades_(context_, snapshots_),
      hash_secret_(context_, options.initial_members) {
  verdicts_.on_break(std::bind_front(&DivergenceMonitor::on_skip_break, &divergence_));
  enforce_bans();
}

inline void Replicator::enforce_bans() {
  const bool leads = context_.leadership.sequencing.load(std::memory_order_relaxed);
  if (bans_ != nullptr && bans_->needs_enforcing(leads)) [[unlikely]]
    context_.sequencer.set_bans(bans_->enforce(leads, context_.clock.wall_ns()));
}

int Replicator::do_work(const Now& now) {
  int done = 0;
  if (context_.writer.durability() == Durability::none && !context_.state.has_ended()) {
    if (appender_.has_sealed()) done = appender_.commit_ahead();
    // Let the executors run first, but not twice in a row.
    has_deferred_work_ = done != 0 && !has_deferred_work_;
    if (has_deferred_work_) return done;
  }

  context_.state.set_time(now);
  if (context_.state.has_ended()) return run_duty_cycle(now, /*polls_journal=*/false);
  if (appender_.has_unappended()) log_committed(now);

  const int completions = context_.writer.reap(now.steady_ns);
  const bool polls_journal = completions != 0 || !awaits_input(now);
  if (!polls_journal && !has_input()) {
    deadline_ns_ = std::min(deadline_ns_, next_maintenance_ns_);
    return done;
  }

  const bool was_full = !context_.pool.can_open(context_.pool.sealed() + 1 + context_.pool.buffers() / 4);
  done += run_duty_cycle(now, polls_journal);
  // A completed write that commits nothing needs no further poll, unless another agent waits for its buffer.
  return was_full || !is_steady_ ? done + completions : done;
}

/// Gives the journal the batch that was committed ahead of it. The engine learns of it in the next duty cycle.
[[gnu::noinline]] void Replicator::log_committed(const Now& now) {
  appender_.append_committed();
  postpone_maintenance(now);
  deadline_ns_ = std::min(deadline_ns_, context_.writer.deadline_ns());
}

/// Returns true if the last duty cycle has left no work, and no deadline has come since.
inline bool Replicator::awaits_input(const Now& now) const {
  return is_steady_ && now.steady_ns < std::min(deadline_ns_, next_maintenance_ns_) && context_.writer.is_steady();
}

inline bool Replicator::has_input() {
  return appender_.has_sealed() || has_reads() || transfer_.is_requested() || context_.peers.has_work();
}

/// Takes input from the journal, the peers and the clock, runs the engine's actions, commits, and then sends.
[[gnu::noinline, gnu::no_stack_protector]] int Replicator::run_duty_cycle(const Now& now, bool polls_journal) {
  const std::uint64_t changes_before = gate_.changes();
  int done = polls_journal ? poll_journal(now) : 0;
  if (context_.state.is_working()) done += submit_and_report();
  // Drain network events even if the replicator has not started or has stopped.
  done += context_.peers.poll(now, *this);
  hash_secret_.poll();

  if (done == 0 && awaits_followers(now)) {
    release_buffers();
    deadline_ns_ = std::min(deadline_ns_, context_.writer.deadline_ns());
  } else if (context_.state.is_working()) {
    check_timeout();
    done += run_actions();
    // Without durability, the appends that have just run already count as stored.
    if (context_.writer.durability() == Durability::none) done += report_durable();

    done += publish_commit(now);

    const bool runs_maintenance = needs_maintenance(now);
    if (runs_maintenance) done += run_maintenance(now);
    done += verdicts_.copy_skips_to_journal();
    done += send_log(now);
    if (has_reads()) done += gate_.poll_read_index(now);

    if (runs_maintenance) publish_status();
    schedule_next_cycle(now, runs_maintenance);
  } else {
    is_steady_ = false;
    withdraw_if_files_are_gone();
  }

  if (context_.lost_index != 0) progress_.report_loss();
  done += context_.peers.flush();

  // Count a change of leadership as work done. A thread that has done work wakes the other client I/O threads, which
  // then notice the change.
  return done + (gate_.changes() != changes_before ? 1 : 0);
}

/// Returns true if this leader has sent its log, and can do nothing more before a follower replies.
inline bool Replicator::awaits_followers(const Now& now) const {
  if (!awaits_input(now) || !appender_.is_idle() || has_reads() || transfer_.is_requested()) return false;

  const consensus::Status& status = context_.engine.status();
  return status.settled && sender_.has_sent(status.last_index) &&
         status.commit_index == context_.pool.committed().read();
}

// The steps of the duty cycle, in order.

[[gnu::always_inline]] inline int Replicator::poll_journal(const Now& now) {
  const int done = context_.writer.poll(now.steady_ns);
  publisher_.watch_space();

  if (context_.writer.failure()) context_.state.fail_with(*context_.writer.failure());
  if (context_.state.has_ended()) return done + 1;  // The result of a background job can end it too.
  if (!context_.state.is_working() && !start()) deadline_ns_ = context_.writer.deadline_ns();
  return done;
}

/// Submits new batches to the Raft engine, and reports those that have become durable.
[[gnu::always_inline]] inline int Replicator::submit_and_report() {
  if (losses_.take_batch_request() && !lacks_space()) context_.sequencer.seal_checkpoint();
  const int done = submit_sealed();
  report_durable();
  return done;
}

/// Starts the Raft engine. In a new cluster, returns false until the first batch is durable.
[[gnu::noinline]] bool Replicator::start() {
  if (!appender_.persist_initial_log(stored_)) return false;

  context_.state.start();
  if (context_.is_log_only) context_.engine.may_lead(false);
  const Result<void> started = context_.engine.start(context_.state.now_ms(), std::move(stored_), update_);
  learned_commit_index_ = context_.engine.status().commit_index;
  accept(started);
  if (context_.state.is_working()) losses_.update();
  return true;
}

[[gnu::always_inline]] inline int Replicator::submit_sealed() {
  const int committed = appender_.batches_ahead() != 0 ? submit_committed() : 0;
  return committed + (appender_.has_sealed() ? submit_to_engine() : 0);
}

[[gnu::noinline]] int Replicator::submit_committed() {
  const auto [count, last] = appender_.take_ahead();
  accept(context_.engine.submit_committed(context_.state.now_ms(), count, last, update_));
  return static_cast<int>(count);
}

[[gnu::noinline, gnu::flatten, gnu::no_stack_protector]] int Replicator::submit_to_engine() {
  const std::span<const consensus::Descriptor> descriptors = appender_.take_sealed();
  const auto first = context_.engine.submit(context_.state.now_ms(), descriptors, update_);
  LOCKSTEP_ASSERT(!first || *first + descriptors.size() == context_.pool.sealed() + 1,
                  "the last Raft log index must equal the index of the last batch proposed");
  accept(first ? Result<void>{} : std::unexpected(first.error()));
  return static_cast<int>(descriptors.size());
}

[[gnu::always_inline]] inline int Replicator::report_durable() {
  if (!appender_.has_durable()) return 0;
  const auto [count, newest] = appender_.take_durable();
  accept(context_.engine.persisted(context_.state.now_ms(), newest, update_));
  return count;
}

void Replicator::on_connected(consensus::NodeId peer, bool is_log_only) {
  next_maintenance_ns_ = 0;
  progress_.on_connected(peer);
  verdicts_.on_connected(peer);
  divergence_.on_handshake_done(peer, is_log_only);
}

void Replicator::on_leader_gone(consensus::NodeId leader) {
  // A leader that switches to a new release returns, with the clients that cannot follow a change of leader.
  const bool has_switched_first =
      context_.engine.status().term == release_switch_.term && context_.state.now_ms() < release_switch_.until_ms;
  const bool is_upgrading = context_.sequencer.activation() || has_switched_first;
  if (!context_.state.is_working() || is_upgrading) return;

  log(LogLevel::info, "cluster", "the leader, node {}, has closed its connection and accepts no new one", leader);
  context_.engine.leader_gone(context_.state.now_ms(), leader);
}

Result<void> Replicator::on_frame(consensus::NodeId peer, PeerFrameKind kind, std::span<const std::byte> body) {
  if (kind == PeerFrameKind::append_reply) return on_append_reply(peer, LOCKSTEP_TRY(read_append_reply(body)));
  if (kind != PeerFrameKind::append_request) next_maintenance_ns_ = 0;

  switch (kind) {
    case PeerFrameKind::checkpoint:
    case PeerFrameKind::served:
    case PeerFrameKind::fenced:
      divergence_.on_checkpoint(peer, kind, LOCKSTEP_TRY(read_checkpoint(body)));
      return {};

    case PeerFrameKind::clock:
      gate_.on_clock(peer, LOCKSTEP_TRY(read_clock(body)));
      return {};
    case PeerFrameKind::term_question:
      gate_.on_term_question(peer, LOCKSTEP_TRY(read_term(body)));
      return {};
    case PeerFrameKind::term_reply:
      gate_.on_term_reply(peer, LOCKSTEP_TRY(read_term(body)));
      return {};

    case PeerFrameKind::skip:
      verdicts_.on_skip(LOCKSTEP_TRY(read_skip(body)));
      return {};
    case PeerFrameKind::crash_report:
      verdicts_.on_report(peer, LOCKSTEP_TRY(read_crash_report(body)));
      return {};
    case PeerFrameKind::epoch:
      epochs_.on_report(peer, LOCKSTEP_TRY(read_epoch_report(body)));
      return {};

    case PeerFrameKind::progress:
      progress_.on_progress(peer, LOCKSTEP_TRY(read_progress(body)));
      return {};
    case PeerFrameKind::upgrade:
      upgrades_.on_upgrade(peer, LOCKSTEP_TRY(decode_upgrade_message(body)));
      return {};
    case PeerFrameKind::hash_secret:
      hash_secret_.on_hash_secret(peer, LOCKSTEP_TRY(read_hash_secret(body)));
      return {};
    case PeerFrameKind::removed:
      roster_.on_removed(peer, LOCKSTEP_TRY(read_removed(body)).index);
      return {};

    case PeerFrameKind::snapshot_fetch:
      snapshots_.on_snapshot_fetch(peer, LOCKSTEP_TRY(read_snapshot_fetch(body)));
      return {};
    case PeerFrameKind::snapshot_piece: {
      const SnapshotPiece piece = LOCKSTEP_TRY(read_snapshot_piece(body));
      snapshots_.on_snapshot_piece(piece, body.subspan(sizeof piece));
      return {};
    }

    case PeerFrameKind::batch_fetch:
      repair_.on_batch_fetch(peer, LOCKSTEP_TRY(read_batch_fetch(body)));
      return {};
    case PeerFrameKind::batch_piece:
      repair_.on_batch_piece(peer, LOCKSTEP_TRY(read_batch_piece(body)));
      return {};

    default: {
      Result<PeerMessage> message = read_message(peer, kind, body);
      return message ? on_message(*message) : std::unexpected(message.error());
    }
  }
}

[[gnu::always_inline]] inline Result<void> Replicator::on_append_reply(consensus::NodeId peer,
                                                                       const consensus::AppendReply& reply) {
  if (!context_.state.is_working() || !sender_.on_reply(peer, reply)) return {};

  const auto done = context_.engine.receive(context_.state.now_ms(), {peer, reply}, update_);
  if (!done) return on_receive_error(done.error());
  queue_update();
  run_actions();
  return {};
}

/// Returns an error, which closes the connection, if the peer is at fault. Otherwise stops this node.
[[gnu::noinline]] Result<void> Replicator::on_receive_error(const Error& error) {
  if (error.code != ErrorCode::corrupt) {
    context_.state.fail_with(error);
    return {};
  }

  log(LogLevel::error, "cluster", "{}", error.message);
  return fail(ErrorCode::corrupt, "peer violated the Raft protocol");
}

Result<void> Replicator::on_message(PeerMessage& message) {
  if (!context_.state.is_working()) return {};

  consensus::Index first_batch = 0;
  if (auto* const request = std::get_if<AppendRequest>(&message.message.body); request != nullptr) {
    const bool overlaps_committed = request->previous_index <= context_.engine.status().commit_index;
    if (overlaps_committed && losses_.reveals_loss(*request)) return {};
    roster_.note_append_request();
    if (!verdicts_.admits(message.message.peer, *request)) return {};
    upgrades_.drop_other_releases(message.message.peer, *request, message.batches);

    // The queue can be full if it still holds the batches of an earlier connection or term. The leader resends.
    if (!appender_.has_room()) {
      request->entries.clear();
      message.batches.clear();
    }
    first_batch = request->previous_index + 1;
    learned_commit_index_ = std::max(learned_commit_index_, request->commit_index);
  }

  if (const auto* const offer = std::get_if<consensus::InstallRequest>(&message.message.body))
    learned_commit_index_ = std::max(learned_commit_index_, offer->snapshot.mark.index);
  if (snapshots_.take_offer(message.message)) return {};

  const auto done = context_.engine.receive(context_.state.now_ms(), std::move(message.message), update_);
  if (!done) return on_receive_error(done.error());
  check_commit_index();

  appender_.queue(update_, message.batches, first_batch);
  run_actions();
  if (appender_.has_actions()) appender_.keep_batches();
  return {};
}

[[gnu::always_inline]] inline void Replicator::check_timeout() {
  if (context_.engine.status().leader != 0) no_election_until_ms_ = 0;
  if (context_.state.now_ms() < timeout_ms()) return;
  accept(context_.engine.timeout(context_.state.now_ms(), update_));
}

inline std::uint64_t Replicator::timeout_ms() const {
  // A leader without peers sends no heartbeats.
  if (!context_.peers.has_peers() && context_.engine.status().role == Role::leader) return INT64_MAX / 1'000'000;
  return std::max(context_.engine.status().deadline_ms, no_election_until_ms_);
}

[[gnu::always_inline]] inline int Replicator::run_actions() {
  // A deposed leader must stop creating batches before it stores those of the new leader.
  const consensus::Status& status = context_.engine.status();
  const bool may_have_lost_lead = standing_of(status) != standing_ || status.transferring_to != 0 || !is_steady_;
  if (may_have_lost_lead) gate_.update();
  return appender_.has_actions() ? appender_.run_actions() : 0;
}

[[gnu::always_inline]] inline int Replicator::publish_commit(const Now& now) {
  if (context_.state.has_ended()) return 0;
  BatchPool& pool = context_.pool;
  const consensus::Status& status = context_.engine.status();
  release_buffers();
  if (status.installing) return 0;

  int moved = 0;
  const std::uint64_t committed = appender_.committed_here();
  context_.writer.set_commit_index(committed);

  const bool may_execute_more =
      committed > pool.committed().read() && divergence_.may_execute() && !upgrades_.is_copying();
  if (may_execute_more) {
    verdicts_.note_committed(committed);
    if (context_.state.has_ended()) return moved + 1;
    pool.publish_committed(committed);
    if (context_.is_log_only) pool.publish_executed(0, committed);
    appender_.note_committed(committed);
    if (status.role == Role::leader && context_.peers.has_peers())
      hint_due_ns_ = std::max(now.steady_ns + hint_after_ns, earliest_hint_ns_);
    postpone_maintenance(now);
    ++moved;
  }

  const consensus::Index applied = std::min(pool.executed_by_all(), status.commit_index);
  // The engine needs the applied index only to settle a new leader, and for maintenance.
  const bool must_report_applied =
      applied > status.applied_index && (!is_steady_ || now.steady_ns >= next_maintenance_ns_);
  if (must_report_applied) {
    accept(context_.engine.applied(context_.state.now_ms(), applied, update_));
    moved += 1 + run_actions();
  }
  return moved;
}

/// Allows the buffers of stored batches to be reused. Does nothing during a truncation, when the durable index is out
/// of date.
[[gnu::always_inline]] inline void Replicator::release_buffers() {
  if (context_.writer.truncating()) return;

  context_.pool.release(std::min(context_.writer.released_index(), context_.pool.sealed()));
  const std::uint64_t durable = std::min(context_.writer.durable_index(), context_.pool.sealed());
  if (durable > context_.pool.durable().read()) context_.pool.publish_durable(durable);
}

[[gnu::always_inline]] inline int Replicator::send_log(const Now& now) {
  if (context_.state.has_ended()) return 0;
  if (now.steady_ns >= hint_due_ns_) {
    hint_due_ns_ = INT64_MAX;
    earliest_hint_ns_ = now.steady_ns + hint_interval_ns;
    context_.engine.hint(context_.state.now_ms(), update_);
    apply_update();
    sender_.flush_commit_index();
  }

  const consensus::Status& status = context_.engine.status();
  const bool leads = status.role == Role::leader;
  if (sender_.has_sent(leads ? status.last_index : 0)) return 0;

  const int done = sender_.poll(leads ? appender_.sendable_end() : 0);
  const bool needs_no_hint = done != 0 && sender_.has_sent_commit_index(context_.pool.committed().read());
  if (needs_no_hint) hint_due_ns_ = INT64_MAX;
  return done;
}

/// Decides whether the next poll may skip the duty cycle, and until when.
[[gnu::always_inline]] inline void Replicator::schedule_next_cycle(const Now& now, bool ran_maintenance) {
  const consensus::Status& status = context_.engine.status();
  const bool has_stable_role = (status.settled || status.role == Role::follower) && status.transferring_to == 0;
  is_steady_ = !ran_maintenance && has_stable_role && appender_.is_idle() && sender_.is_idle();

  // This cycle may have made work for a maintenance step that it skipped.
  const std::int64_t maintenance_ns = ran_maintenance
                                          ? maintenance_deadline_ns_
                                          : std::min(maintenance_deadline_ns_, now.steady_ns + maintenance_after_ns);
  deadline_ns_ = std::min({maintenance_ns, context_.writer.deadline_ns(), gate_.deadline_ns(), hint_due_ns_,
                           static_cast<std::int64_t>(timeout_ms()) * 1'000'000});
}

// The results of engine calls.

[[gnu::always_inline]] inline void Replicator::accept(const Result<void>& done) {
  if (!done) [[unlikely]]
    return context_.state.fail_with(done.error());
  queue_update();
}

[[gnu::always_inline]] inline void Replicator::queue_update() {
  check_commit_index();
  if (!update_.empty()) appender_.queue(update_);
}

void Replicator::apply_update() {
  queue_update();
  run_actions();
}

/// Asserts that the engine's last call had a reason to change the commit index.
[[gnu::always_inline]] inline void Replicator::check_commit_index() {
  const consensus::Status& status = context_.engine.status();
  const bool has_led = was_leader_;
  was_leader_ = status.role == Role::leader;

  if (status.commit_index == checked_commit_index_) return;
  LOCKSTEP_CROSS_CHECK(status.commit_index > checked_commit_index_, "the commit index must not decrease");
  checked_commit_index_ = status.commit_index;

  // A node that has not heard of this commit must have decided it as the leader.
  if (status.commit_index <= learned_commit_index_) return;
  LOCKSTEP_CROSS_CHECK(has_led || was_leader_, "a follower must commit only what a leader has committed");
  if (was_leader_)
    LOCKSTEP_CROSS_CHECK(is_on_quorum(status.commit_index), "a quorum must store a batch before it commits");
}

[[gnu::no_stack_protector]] bool Replicator::is_on_quorum(consensus::Index index) const {
  const consensus::Membership& members = context_.engine.membership();
  std::size_t missing = consensus::voter_count(members) / 2 + 1;

  for (const consensus::Member& member : members) {
    if (member.role != consensus::MemberRole::voter) continue;
    const consensus::Index stored =
        member.id == context_.self
            ? context_.writer.stored_index()
            : context_.engine.progress(member.id).value_or(consensus::PeerProgress{}).match_index;
    if (stored >= index) --missing;
    if (missing == 0) return true;
  }
  return false;
}

// Maintenance.

inline void Replicator::postpone_maintenance(const Now& now) {
  const bool is_due = now.steady_ns >= next_maintenance_ns_;
  if (!is_due) next_maintenance_ns_ = std::min(latest_maintenance_ns_, now.steady_ns + maintenance_after_ns);
}

[[gnu::always_inline]] inline bool Replicator::needs_maintenance(const Now& now) {
  const Standing standing = standing_of(context_.engine.status());
  const bool has_changed = standing != standing_;
  standing_ = standing;
  return has_changed || now.steady_ns >= next_maintenance_ns_ || transfer_.is_requested();
}

/// Does all the work that a batch does not need: snapshots, membership, clocks, health and repair.
[[gnu::noinline]] int Replicator::run_maintenance(const Now& now) {
  LOCKSTEP_ASSERT(context_.sequencer.end().index == context_.pool.sealed(),
                  "the sequencer must end at the last batch in the pool");
  LOCKSTEP_ASSERT(!context_.is_log_only || !context_.leadership.sequencing.load(std::memory_order_relaxed),
                  "a log-only member must not accept requests");

  withdraw_if_files_are_gone();
  if (has_withdrawn()) return 1;

  int done = keep_snapshots();
  done += fetch_snapshot();
  if (has_operator_records_.load(std::memory_order_relaxed)) done += append_operator_records(now);
  verdicts_.poll();
  enforce_bans();

  roster_.update();
  context_.writer.set_replicated(consensus::voter_count(context_.engine.membership()) > 1);
  if (context_.leadership.sequencing.load(std::memory_order_relaxed)) roster_.record_addresses(*this);
  changer_.work(context_.state.now_ms(), context_.engine, *this);

  repair_.verify_old_segments();
  repair_.reopen_if_corrupt();

  gate_.watch_clock(now);
  corruption_.poll();
  step_down();
  if (const consensus::NodeId successor = progress_.poll(gate_.is_clock_off()))
    (void)transfer_leadership_to(successor);  // Retried later.
  if (const consensus::NodeId successor = divergence_.poll()) (void)transfer_leadership_to(successor);

  if (!losses_.lacks_batches()) repair_.poll_recovery();
  losses_.report_possible_loss();
  gate_.update();

  maintenance_deadline_ns_ =
      std::min({context_.peers.deadline_ns(), snapshots_.deadline_ns(), progress_.deadline_ns()});
  const bool has_more_work = done != 0 || snapshots_.progress();
  // Maintenance reports the syncs for which the executors may hold output.
  const bool reports_syncs = context_.pool.synced().load(std::memory_order_relaxed) != UINT64_MAX;
  const std::int64_t interval_ns = reports_syncs ? maintenance_after_ns : maintenance_interval_ns;
  latest_maintenance_ns_ = std::min(maintenance_deadline_ns_, now.steady_ns + interval_ns);
  next_maintenance_ns_ = has_more_work ? 0 : std::min(latest_maintenance_ns_, now.steady_ns + maintenance_after_ns);
  return done;
}

int Replicator::keep_snapshots() {
  if (context_.state.has_ended()) return 0;
  // A start reads the trimmed entries and the real snapshot from the disk.
  if (compacted_index_ != 0 && divergence_.may_pass_on_log_soon()) context_.state.request_reopening();

  const bool may_trim = context_.is_standalone || (context_.is_log_only && !divergence_.needs_whole_log());
  const int compacted = may_trim && !context_.state.has_ended() ? compact_engine_log() : 0;
  if (context_.is_log_only) return compacted;

  const auto kept = snapshots_.retain(lacks_space(), update_);
  accept(kept ? Result<void>{} : std::unexpected(kept.error()));
  return compacted + kept.value_or(0) + run_actions();
}

/// Bounds the in-memory Raft log of a standalone node, which has no peers, or of a log-only member. The engine
/// trims its log only after a snapshot, so this function reports a fake, empty one. The trimmed entries stay on disk.
int Replicator::compact_engine_log() {
  const consensus::Index remembered = consensus::Index{4} * context_.pool.buffers();
  const consensus::Index applied = context_.engine.status().applied_index;
  if (applied < compacted_index_ + remembered) return 0;
  auto mark = context_.engine.mark(applied);
  if (!mark) return 0;  // The entry at `applied` is not durable yet, or the engine has already dropped it.

  compacted_index_ = applied;
  context_.may_send_snapshot = false;
  accept(context_.engine.snapshot_taken(context_.state.now_ms(), {std::move(*mark), {}}, remembered, update_));
  return 1 + run_actions();
}

/// Advances the snapshot download and passes the verified snapshot to the engine, which installs or ignores it.
int Replicator::fetch_snapshot() {
  if (context_.state.has_ended()) return 0;
  const int done = snapshots_.download();
  auto offer = snapshots_.take_downloaded();
  if (!offer) return done;
  if (snapshots_.adopt_state(std::get<consensus::InstallRequest>(offer->body).snapshot.mark.index)) return done + 1;

  const auto taken = context_.engine.receive(context_.state.now_ms(), std::move(*offer), update_);
  const bool is_fault_of_peer = !taken && taken.error().code == ErrorCode::corrupt;
  if (is_fault_of_peer) {
    log(LogLevel::error, "cluster", "{}", taken.error().message);
  } else {
    accept(taken);
  }
  return done + 1 + run_actions();
}

std::future<bool> Replicator::append_record(RecordKind kind, const Address& actor, std::span<const std::byte> payload,
                                            const OperatorName& ordered_by) {
  RecordHeader header{.kind = kind};
  std::vector<std::byte> body = record_body(header, ordered_by.prefix(), actor, payload);

  const std::lock_guard lock(mutex_);
  has_operator_records_.store(true, std::memory_order_relaxed);
  return operator_records_.emplace_back(header, std::move(body), ordered_by).is_appended.get_future();
}

int Replicator::append_operator_records(const Now& now) {
  const std::lock_guard lock(mutex_);
  for (; !operator_records_.empty(); operator_records_.erase(operator_records_.begin())) {
    auto& [header, body, ordered_by, is_appended] = operator_records_.front();
    const bool leads = context_.leadership.sequencing.load(std::memory_order_relaxed);
    const bool leads_while_waiting = verdicts_.is_waiting() && context_.is_log_only && context_.may_append();
    if (leads_while_waiting) {
      const auto payload = std::span(body).subspan(payload_offset(header));
      if (!context_.sequencer.seal_control(header.kind, payload, ordered_by)) return 0;
    } else if (leads) {
      std::byte* const at = context_.sequencer.claim(body.size());
      if (at == nullptr) return 0;
      std::ranges::copy(body, at);
      context_.sequencer.commit(header, now.real_ns);
    }
    is_appended.set_value(leads || leads_while_waiting);
  }

  has_operator_records_.store(false, std::memory_order_relaxed);
  return 1;
}

/// Appends a membership change to the Raft log, as a batch of its own. Batch numbers must equal Raft indexes, so
/// pending client requests are proposed first, and new ones are held back until the membership batch is built.
Result<std::optional<consensus::Index>> Replicator::change_members(const consensus::Membership& members,
                                                                   const OperatorName& ordered_by) {
  const std::vector<std::byte> payload = encode(members);
  Sequencer& sequencer = context_.sequencer;

  if (context_.is_standalone)
    return fail(ErrorCode::usage,
                "cannot change the membership: this node has no peer port; restart it with a [cluster] section, as "
                "\"Growing a standalone node\" in the operations guide describes");
  if (sizeof ordered_by + payload.size() > sequencer.max_payload_bytes())
    return fail(ErrorCode::usage,
                "cannot change the membership: the member list does not fit in a batch; raise [batches] max_bytes");
  if (sequencer.is_frozen()) return fail(ErrorCode::busy, "cannot change the membership during an upgrade; retry");
  // A member that is added now would have given no promise, and one that is removed may have released the batch.
  if (verdicts_.is_waiting())
    return fail(ErrorCode::busy, "cannot change the membership after a crash, until the members execute again");

  for (const consensus::Member& member : members) {
    const bool is_promoted =
        member.role == consensus::MemberRole::voter && !consensus::is_voter(context_.engine.membership(), member.id);
    // A recovering voter would enlarge the quorum of an election without taking part in it.
    if (!is_promoted || progress_.can_vote(member.id)) continue;
    const char* const reason = context_.peers.is_connected(member.id) ? "it has not caught up; retry"
                                                                      : "it is not connected; check that it is running";
    return fail(ErrorCode::busy, fmt::format("cannot promote node {}: {}", member.id, reason));
  }

  // The new membership applies as soon as it is appended, so no command could undo it.
  const auto is_present = [this](const consensus::Member& member) {
    const bool is_reachable = member.id == context_.engine.status().leader || context_.peers.is_connected(member.id);
    return member.role == consensus::MemberRole::voter && is_reachable;
  };
  const auto present = static_cast<std::size_t>(std::ranges::count_if(members, is_present));
  if (const std::size_t voters = consensus::voter_count(members); 2 * present <= voters)
    return fail(ErrorCode::busy,
                fmt::format("cannot change the membership: only {} of the {} voters that would remain are connected, "
                            "which is no quorum; first start the others, or remove those that are lost",
                            present, voters));

  sequencer.seal_open();
  submit_sealed();
  const consensus::Index index = sequencer.end().index + 1;
  const bool is_next_entry = context_.state.is_working() && context_.engine.status().last_index + 1 == index;
  if (!is_next_entry || !context_.pool.can_open(index)) return std::nullopt;

  // Keep a quarter of the batch buffers free for the no-op entries of future leaders. The sequencer applies the same
  // limit to client batches.
  const std::uint32_t max_uncommitted = context_.pool.buffers() - context_.pool.buffers() / 4;
  if (index > context_.pool.committed().read() + max_uncommitted) return std::nullopt;

  const auto given = context_.engine.change_membership(context_.state.now_ms(), members, update_);
  if (!given) return std::unexpected(given.error());
  LOCKSTEP_ASSERT(*given == index, "a membership entry's Raft index must equal its batch index");

  sequencer.set_sequencing(false);
  const bool sealed = sequencer.seal_control(RecordKind::membership, payload, ordered_by);
  LOCKSTEP_ASSERT(sealed, "the batch pool must have a free buffer for the membership batch");
  sequencer.set_sequencing(context_.leadership.sequencing.load(std::memory_order_relaxed));

  appender_.adopt_last_batch();
  sender_.drop_removed_peers();
  apply_update();
  return index;
}

Result<void> Replicator::start_catch_up(consensus::NodeId learner) {
  LOCKSTEP_TRY(context_.engine.catch_up(context_.state.now_ms(), learner, update_));
  apply_update();
  return {};
}

/// Lets the next leader compare its results with all replies of this one, before it adds its own.
void Replicator::seal_last_checkpoint() {
  context_.sequencer.seal_open();
  if (!context_.sequencer.is_hashed()) context_.sequencer.seal_checkpoint();
  submit_sealed();
}

Result<void> Replicator::transfer_leadership_to(consensus::NodeId node) {
  const bool has_wrong_clock = context_.peers.is_connected(node) && progress_.health().has_wrong_clock(node);
  if (has_wrong_clock)
    return fail(
        ErrorCode::usage,
        fmt::format(
            "cannot transfer leadership: the clock of node {} differs from the majority; check its time service",
            node));

  seal_last_checkpoint();
  LOCKSTEP_TRY(transfer_.start(context_.state.now_ms(), node, update_));
  apply_update();
  return {};
}

void Replicator::step_down() {
  const consensus::Status& status = context_.engine.status();
  const bool must_transfer = transfer_.is_requested() && status.role == Role::leader && status.transferring_to == 0;
  if (!must_transfer) return;

  seal_last_checkpoint();
  const auto started = transfer_.start(context_.state.now_ms(), 0, update_);
  if (!started && consensus::voter_count(context_.engine.membership()) > 1)
    log(LogLevel::info, "cluster", "{}; peers will elect a leader after this node stops", started.error().message);

  apply_update();
  publish_status();
  transfer_.clear_request();
}

/// A vote or an acknowledgement promises that a restart finds it on the disk, so this member may give no more.
[[gnu::noinline]] void Replicator::withdraw_if_files_are_gone() {
  if (!are_files_gone_()) return;
  deadline_ns_ = INT64_MAX;
  if (has_withdrawn()) return;

  context_.state.fail_with(
      {ErrorCode::io, context_.directory + ": the node's files are gone, so the state in its memory ends with it"});
  gate_.close();
  context_.peers.disconnect();
  has_withdrawn_.store(true, std::memory_order_release);
}

[[gnu::noinline]] void Replicator::publish_status() {
  publisher_.publish(context_.state.now_ms(), snapshots_.progress(), progress_.health());
}

void Replicator::begin_drain() {
  context_.sequencer.begin_stopping();
  transfer_.request();
}

bool Replicator::is_drained() {
  if (failed() || wants_reopening()) return true;

  if (context_.is_standalone) {
    if (context_.is_log_only) return true;
    BatchPool& pool = context_.pool;
    // No client waits for the batches that a full disk holds up, once the perimeters have stopped.
    const bool is_stuck_on_disk = lacks_space() && pool.committed().read() == pool.durable().read();
    if (is_stuck_on_disk) return true;

    const std::uint64_t sealed = context_.sequencer.has_last_checkpoint() ? pool.sealed() : UINT64_MAX;
    return pool.executed_by_all() == sealed && pool.durable().read() == sealed;
  }

  // A member waits only for the leadership transfer, because its pending batches may never commit.
  // Read the request flag before the status. step_down() publishes the status before it clears the flag, so in this
  // order at least one of the two shows a pending transfer.
  const bool is_requested = transfer_.is_requested();
  const consensus::Status now = status();
  return now.role != Role::leader || (!is_requested && now.transferring_to == 0);
}

}  // namespace lockstep::cluster
