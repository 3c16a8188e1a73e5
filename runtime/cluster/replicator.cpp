// SPDX-License-Identifier: Apache-2.0
#include "runtime/cluster/replicator.hpp"

#include <algorithm>
#include <utility>

#include "base/log.hpp"
#include "lockstep/detail/assert.hpp"
#include "runtime/cluster/log_entry.hpp"

namespace lockstep::cluster {

namespace {

using consensus::AppendRequest;
using consensus::Role;

/// Delay before a new commit index is sent on its own, if no append has carried it.
constexpr std::int64_t hint_after_ns = 100'000;

/// Refresh interval of the published MembershipView.
constexpr std::uint64_t show_members_every_ms = 50;
constexpr std::uint64_t leader_query_interval_ms = 100;

}  // namespace

Replicator::Replicator(Parts parts, consensus::StoredState stored, const JournalPosition& committed)
    : parts_(std::move(parts)),
      stored_(std::move(stored)),
      membership_(stored_),
      retention_(parts_.snapshots, parts_.writer, stored_.snapshot),
      fetch_(parts_.disk, parts_.directory, parts_.writer.hard_state().cluster_id),
      read_index_(parts_.agreement.self(), parts_.leadership.reads),
      clock_watch_(parts_.agreement.self()),
      committed_before_(committed.index),
      submitted_(parts_.sequencer.end().index),
      repair_source_(parts_.disk, parts_.directory, parts_.peers.max_body()) {
  LOCKSTEP_ASSERT(parts_.pool.committed().read() == committed.index,
                  "pool commit index must match the committed position");
  uncommitted_.push_back(committed);
  for (std::uint64_t index = committed.index + 1; index <= submitted_; ++index)
    uncommitted_.push_back(position_after(parts_.pool.header(index)));
  parts_.peers.set_local_state(
      {.is_empty = submitted_ == 0, .is_log_only = parts_.is_log_only});  // For the first hello.
}

consensus::Status Replicator::status() const {
  const std::lock_guard lock(status_mutex_);
  return status_;
}

MembershipView Replicator::members() const {
  const std::lock_guard lock(status_mutex_);
  return members_;
}

int Replicator::do_work(const Now& now) {
  now_ns_ = now.steady_ns;
  now_real_ns_ = now.real_ns;
  now_ms_ = std::max(now_ms_, static_cast<std::uint64_t>(now.steady_ns / 1'000'000));
  int done = work_on_log(now);
  // Drain network events even if the replicator has not started or has stopped.
  done += parts_.peers.poll(now, *this);
  if (is_working()) done += advance(now);
  parts_.peers.flush();
  return done;
}

/// Polls the journal writer and reports sealed and durable batches to the engine.
int Replicator::work_on_log(const Now& now) {
  if (has_ended()) return 0;
  const int done = parts_.writer.poll(now.steady_ns);
  watch_space();
  if (parts_.writer.failure()) {
    fail_with(*parts_.writer.failure());
    return done + 1;
  }
  if (!started_ && !start()) {
    deadline_ns_ = parts_.writer.deadline_ns();
    return done;
  }
  return done + submit_sealed() + report_durable();
}

int Replicator::advance(const Now& now) {
  check_timeout();
  int done = run_actions() + publish_commit(now) + advance_readers() + keep_snapshots() + fetch_snapshot(now);
  follow_membership();
  parts_.changer.work(now_ms_, parts_.engine, *this);
  hint(now);
  repair_own_journal();
  watch_clock(now);
  step_down();
  end_fenced();
  end_recovering();
  follow_leadership();
  done += poll_read_index(now);
  publish_status();
  return done;
}

std::optional<FetchProgress> Replicator::fetching() const {
  const std::lock_guard lock(status_mutex_);
  return fetching_;
}

void Replicator::take_checkpoint(const Checkpoint& checkpoint) {
  if (!is_working()) return;
  parts_.peers.broadcast(checkpoint);
  newest_checkpoint_ = checkpoint;
  handle_verdict(parts_.agreement.note(parts_.agreement.self(), checkpoint));
}

/// Resends the newest checkpoint. The old connection may have lost it, and an idle cluster produces no new one.
void Replicator::on_handshake_done(consensus::NodeId peer, bool is_log_only) {
  parts_.agreement.note_log_only(peer, is_log_only);
  if (newest_checkpoint_)
    parts_.peers.send(peer, PeerFrameKind::checkpoint, object_bytes(body_of(*newest_checkpoint_)));
}

void Replicator::on_checkpoint(consensus::NodeId peer, const Checkpoint& checkpoint) {
  if (is_working()) handle_verdict(parts_.agreement.note(peer, checkpoint));
}

void Replicator::on_clock(consensus::NodeId peer, const ClockBody& clock) {
  clock_watch_.note(peer, clock.real_ns, {.real_ns = now_real_ns_, .steady_ns = now_ns_});
}

/// Exchanges clock readings with peers. A node with a skewed clock gives up leadership.
void Replicator::watch_clock(const Now& now) {
  if (now.steady_ns < next_clock_check_ns_) return;
  next_clock_check_ns_ = now.steady_ns + ClockWatch::every_ns;
  for (const consensus::NodeId peer : parts_.peers.connected())
    parts_.peers.send(peer, PeerFrameKind::clock, object_bytes(ClockBody{now.real_ns}));
  const std::int64_t ahead_ns = clock_watch_.evaluate(parts_.engine.membership(), now);
  if (is_clock_off_ != (ahead_ns != 0)) {
    is_clock_off_ = ahead_ns != 0;
    parts_.engine.may_lead(!is_clock_off_ && !fenced_ && !parts_.is_log_only);
    if (is_clock_off_)
      log(LogLevel::error, "cluster",
          "this node's clock is {} s {} the majority; it cannot lead until the clock is corrected, check its time "
          "service",
          std::abs(ahead_ns) / 1'000'000'000, ahead_ns > 0 ? "ahead of" : "behind");
    else
      log(LogLevel::info, "cluster", "this node's clock agrees with the majority again");
  }
  const consensus::Status& status = parts_.engine.status();
  if (is_clock_off_ && status.role == Role::leader && status.transferring_to == 0) transfer_leadership();
}

void Replicator::step_down() {
  const consensus::Status& status = parts_.engine.status();
  if (!transfer_requested_.load(std::memory_order_relaxed) || status.role != Role::leader ||
      status.transferring_to != 0)
    return;
  if (const auto asked = parts_.engine.transfer(now_ms_, next_transfer_target(), update_); !asked)
    log(LogLevel::info, "cluster", "{}; peers will elect a leader after this node stops", asked.error().message);
  accept({});
  run_actions();
  publish_status();
  transfer_requested_.store(false, std::memory_order_release);  // Publishes status_.transferring_to.
}

bool Replicator::is_transferring_leadership() const {
  if (failed() || wants_reopening()) return false;
  const bool is_asked = transfer_requested_.load(std::memory_order_acquire);
  const consensus::Status now = status();
  return now.role == Role::leader && (is_asked || now.transferring_to != 0);
}

/// Leaves the recovering state once the log covers every entry this node may have acknowledged. Until then, polls the
/// leader for its last index, which bounds the recovery target.
void Replicator::end_recovering() {
  if (parts_.writer.hard_state().recovery_state == RecoveryState::normal) return;
  const consensus::Status& status = parts_.engine.status();
  if (!status.recovering) return parts_.writer.end_recovering();
  if (status.leader == 0 || now_ms_ < next_leader_query_ms_) return;
  next_leader_query_ms_ = now_ms_ + leader_query_interval_ms;
  parts_.peers.send(status.leader, PeerFrameKind::batch_fetch, object_bytes(BatchFetch{.first = 1, .last = 0}));
}

void Replicator::on_batch_piece(consensus::NodeId /*peer*/, const BatchPieceView& reply) {
  if (is_working() && reply.piece.term != 0)
    parts_.engine.limit_recovery_target(reply.piece.term, reply.piece.last_index);
}

/// Starts the engine. In a new cluster, waits until the first batch is durable.
bool Replicator::start() {
  JournalWriter& writer = parts_.writer;
  if (writer.appended_index() < submitted_) {
    LOCKSTEP_ASSERT(submitted_ == 1, "only the first batch may be missing from the journal at startup");
    if (!writer.can_append()) return false;
    writer.append(parts_.pool.view(1), stored_.entries.front().term);
  }
  if (writer.durable_index() < submitted_) return false;
  started_ = true;
  if (parts_.is_log_only) parts_.engine.may_lead(false);
  accept(parts_.engine.start(now_ms_, std::move(stored_), update_));
  return true;
}

void Replicator::check_timeout() {
  if (now_ms_ < parts_.engine.status().deadline_ms) return;
  accept(parts_.engine.timeout(now_ms_, update_));
}

int Replicator::submit_sealed() {
  const std::uint64_t sealed = parts_.pool.sealed();
  if (submitted_ == sealed) return 0;
  std::vector<consensus::Descriptor> descriptors;
  for (std::uint64_t index = submitted_ + 1; index <= sealed; ++index) {
    descriptors.push_back(descriptor_of(parts_.pool.header(index)));
    uncommitted_.push_back(position_after(parts_.pool.header(index)));
  }
  const auto first = parts_.engine.submit(now_ms_, descriptors, update_);
  LOCKSTEP_ASSERT(!first || *first == submitted_ + 1, "engine log must end at the sequencer's last batch");
  submitted_ = sealed;
  accept(first ? Result<void>{} : std::unexpected(first.error()));
  return static_cast<int>(descriptors.size());
}

int Replicator::report_durable() {
  consensus::Ticket newest = 0;
  int reported = 0;
  for (; !placed_.empty() && placed_.front().last_index <= parts_.writer.durable_index(); placed_.pop_front()) {
    newest = placed_.front().ticket;
    ++reported;
  }
  if (reported != 0) accept(parts_.engine.persisted(now_ms_, newest, update_));
  return reported;
}

bool Replicator::on_message(PeerMessage message) {
  if (!is_working()) return true;
  consensus::Index first_batch = 0;
  if (auto* const request = std::get_if<AppendRequest>(&message.message.body); request != nullptr) {
    last_append_ms_ = now_ms_;
    fit(*request, message.batches);
    first_batch = request->previous_index + 1;
  }
  if (take_offer(message.message)) return true;
  const auto done = parts_.engine.receive(now_ms_, std::move(message.message), update_);
  if (!done && done.error().code == ErrorCode::corrupt) {
    log(LogLevel::error, "cluster", "{}", done.error().message);
    return false;
  }
  if (!done) {
    fail_with(done.error());
    return true;
  }
  queue(message.batches, first_batch);
  run_actions();
  keep_batches();
  return true;
}

int Replicator::publish_commit(const Now& now) {
  if (has_ended()) return 0;
  BatchPool& pool = parts_.pool;
  const consensus::Status& status = parts_.engine.status();
  int moved = release_slabs();
  if (status.installing) return moved;
  const std::uint64_t committed = committed_here();
  parts_.writer.set_commit_index(committed);
  if (committed > pool.committed().read() && !fenced_) {
    pool.committed().publish(committed);
    if (parts_.is_log_only) pool.executed(0).publish(committed);
    while (uncommitted_.front().index < committed) uncommitted_.pop_front();
    if (status.role == Role::leader) commit_seen_ns_ = now.steady_ns;
    ++moved;
  }
  const consensus::Index applied = std::min(pool.executed_by_all(), status.commit_index);
  if (applied > status.applied_index) {
    accept(parts_.engine.applied(now_ms_, applied, update_));
    moved += 1 + run_actions();
  }
  return moved;
}

/// Releases the slabs of durable batches. Skipped during truncation, when the durable index refers to the old suffix.
int Replicator::release_slabs() {
  const std::uint64_t durable = parts_.writer.durable_index();
  if (parts_.writer.truncating() || durable <= parts_.pool.written().read()) return 0;
  parts_.pool.written().publish(durable);
  return 1;
}

void Replicator::hint(const Now& now) {
  if (commit_seen_ns_ == 0 || now.steady_ns < commit_seen_ns_ + hint_after_ns) return;
  commit_seen_ns_ = 0;
  parts_.engine.hint(now_ms_, update_);
  accept({});
  run_actions();
}

int Replicator::poll_read_index(const Now& now) {
  return read_index_.work(now.steady_ns, parts_.engine.status(), parts_.engine.membership(),
                          parts_.pool.executed_by_all(), [this](consensus::NodeId voter, const TermBody& question) {
                            parts_.peers.send(voter, PeerFrameKind::term_question, object_bytes(question));
                          });
}

/// Confirms a ReadIndex round only if this node is in exactly the leader's term.
void Replicator::on_term_question(consensus::NodeId peer, const TermBody& question) {
  if (is_working() && parts_.engine.status().term == question.term)
    parts_.peers.send(peer, PeerFrameKind::term_reply, object_bytes(question));
}

void Replicator::on_term_reply(consensus::NodeId peer, const TermBody& reply) {
  read_index_.take_reply(peer, reply);
}

/// Enables the sequencer only on a leader that has applied every previously committed batch.
void Replicator::follow_leadership() {
  if (!started_) return;
  const consensus::Status& status = parts_.engine.status();
  // A sole voter becomes leader even if it is fenced or log-only.
  const bool may_stamp = status.role == Role::leader && status.settled && status.transferring_to == 0 && !fenced_ &&
                         !parts_.is_log_only && !is_clock_off_ && !has_ended();
  Leadership& leadership = parts_.leadership;
  if (leadership.leader.load(std::memory_order_relaxed) != status.leader)
    leadership.leader.store(status.leader, std::memory_order_relaxed);
  if (leadership.stamping.load(std::memory_order_relaxed) == may_stamp) return;
  log(LogLevel::info, "cluster", "{} in term {}, after batch {}",
      may_stamp ? "this node is the leader" : "this node stepped down", status.term, parts_.sequencer.end().index);
  parts_.sequencer.set_stamping(may_stamp);
  leadership.stamping.store(may_stamp, std::memory_order_relaxed);
}

void Replicator::watch_space() {
  const bool lacks = parts_.writer.out_of_space().has_value();
  if (lacks == lacks_space()) return;
  lacks_space_.store(lacks, std::memory_order_relaxed);
  if (lacks)
    log(LogLevel::error, "journal", "{}; appends are paused until disk space is available",
        parts_.writer.out_of_space()->message);
  else
    log(LogLevel::info, "journal", "disk space is available again");
}

void Replicator::publish_status() {
  const consensus::Status& status = parts_.engine.status();
  if (status.leader != 0 && std::exchange(led_term_, status.term) != status.term) counters_.leaders_total.add();
  {
    const std::lock_guard lock(status_mutex_);
    status_ = status;
    if (started_ && now_ms_ >= show_members_ms_) {
      members_ = view_of(parts_.engine, [this](consensus::NodeId node) { return parts_.peers.is_connected(node); });
      for (MemberView& each : members_)
        if (const auto found = parts_.agreement.differing().find(each.member.id);
            found != parts_.agreement.differing().end())
          each.differs_at = found->second;
      show_members_ms_ = now_ms_ + show_members_every_ms;
    }
    fetching_ = fetch_.progress();
  }
  deadline_ns_ = std::min({parts_.writer.deadline_ns(), parts_.peers.deadline_ns(), fetch_.deadline_ns(),
                           read_index_.deadline_ns(), static_cast<std::int64_t>(status.deadline_ms) * 1'000'000,
                           commit_seen_ns_ == 0 ? INT64_MAX : commit_seen_ns_ + hint_after_ns});
}

void Replicator::fail_with(Error error) {
  if (failed_.load(std::memory_order_relaxed)) return;
  failure_ = std::move(error);
  failed_.store(true, std::memory_order_release);
  parts_.leadership.stamping.store(false, std::memory_order_relaxed);
}

}  // namespace lockstep::cluster
