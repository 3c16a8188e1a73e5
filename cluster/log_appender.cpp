// SPDX-License-Identifier: Apache-2.0
#include "cluster/log_appender.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstring>
#include <ranges>
#include <utility>

#include "base/audit.hpp"
#include "base/log.hpp"
#include "cluster/log_entry.hpp"
#include "cluster/stored_log.hpp"
#include "journal/format/block.hpp"
#include "lockstep/detail/assert.hpp"

namespace lockstep::cluster {

namespace {

using consensus::AppendRequest;
using consensus::EntryKind;

/// Limit on actions queued behind a stalled disk. Above it, outgoing messages are dropped, which Raft tolerates.
constexpr std::size_t queued_actions_limit = 1024;

}  // namespace

LogAppender::LogAppender(Context& context, PeerRoster& roster, SnapshotTransfer& snapshots, RepairResponder& repair,
                         AppendSender& sender, const JournalPosition& committed, consensus::Index executed)
    : context_(context),
      roster_(roster),
      snapshots_(snapshots),
      repair_(repair),
      sender_(sender),
      committed_before_(committed.index),
      submitted_(context.sequencer.end().index) {
  LOCKSTEP_ASSERT(context_.pool.committed().read() == committed.index,
                  "the batch pool must start at the journal's commit index");
  // A batch that this node has executed was committed, so it must never be truncated. This does not hold if the end of
  // the journal was lost. The lost part may have replaced some batches, so the journal may now hold obsolete batches at
  // the indexes that were executed.
  const bool is_intact = context_.writer.hard_state().recovery_state == RecoveryState::normal;
  protected_index_ = is_intact ? std::clamp(executed, committed.index, submitted_) : committed.index;
  uncommitted_.push_back(committed);
  for (std::uint64_t index = committed.index + 1; index <= submitted_; ++index)
    uncommitted_.push_back(position_after(context_.pool.header(index)));
}

bool LogAppender::persist_initial_log(const consensus::StoredState& stored) {
  JournalWriter& writer = context_.writer;
  if (writer.appended_index() < submitted_) {
    LOCKSTEP_ASSERT(submitted_ == 1, "only the first batch may be missing from the journal at startup");
    if (!writer.can_append()) return false;
    writer.append(context_.pool.view(1), stored.entries.front().term);
  }
  return writer.durable_index() >= submitted_;
}

int LogAppender::commit_ahead() {
  BatchPool& pool = context_.pool;
  const consensus::Index before = submitted_;
  if (!actions_.empty() || pool.committed().read() != before || !context_.engine.status().settled) return 0;
  while (has_sealed()) {
    if (has_unappended()) append_committed();
    const BatchView batch = pool.view(submitted_ + 1);
    if (!context_.writer.can_append()) break;
    const bool needs_engine = batch.header->schema_id == 0 || is_skip(batch);
    if (needs_engine) break;
    ++submitted_;
    has_unappended_ = true;
    pool.publish_committed(submitted_);
  }
  return static_cast<int>(submitted_ - before);
}

[[gnu::noinline]] void LogAppender::append_committed() {
  LOCKSTEP_ASSERT(context_.is_standalone, "a member must not commit ahead of the Raft engine");
  const BatchView batch = context_.pool.hashed_view(submitted_);
  has_unappended_ = false;
  ahead_ = {ahead_.count + 1, descriptor_of(*batch.header)};
  uncommitted_.front() = position_after(*batch.header);
  context_.writer.set_commit_index(submitted_ - 1);
  context_.writer.append(batch, context_.engine.status().term);
  context_.pool.release(context_.writer.released_index());
}

std::span<const consensus::Descriptor> LogAppender::take_sealed() {
  LOCKSTEP_ASSERT(ahead_.count == 0 && !has_unappended_, "the engine must get the batches in order");
  sealed_.clear();
  for (; has_sealed(); ++submitted_) {
    const BatchHeader& batch = context_.pool.header(submitted_ + 1);
    sealed_.push_back(descriptor_of(batch));
    uncommitted_.push_back(position_after(batch));
  }
  return sealed_;
}

void LogAppender::adopt_last_batch() {
  LOCKSTEP_ASSERT(context_.sequencer.end().index == submitted_ + 1, "each batch must enter the Raft log once");
  uncommitted_.push_back(context_.sequencer.end());
  submitted_ = uncommitted_.back().index;
}

void LogAppender::queue(consensus::Update& update, const std::vector<BatchView>& batches,
                        consensus::Index first_batch) {
  // An append request only updates its stream, so it need not wait for anything but a vote or an install.
  const bool sends_at_once = actions_.empty() && !update.vote && !update.install;
  if (update.vote) actions_.emplace_back(VoteAction{*update.vote});

  for (consensus::Append& append : update.appends) {
    auto& action = std::get<AppendAction>(actions_.emplace_back(std::in_place_type<AppendAction>, std::move(append)));
    const consensus::Index first = action.append.first_index;
    roster_.note_entries(action.append);
    const bool needs_sync_first = context_.writer.durability() == Durability::write &&
                                  action.append.entries.front().kind != EntryKind::batch && batches.empty();
    if (needs_sync_first) sync_before_sending_ = first;
    const bool was_received = !batches.empty() && first >= first_batch && first - first_batch < batches.size();
    if (was_received) {
      const auto received = std::span(batches).subspan(first - first_batch, action.append.entries.size());
      action.batches.assign(received.begin(), received.end());
    }
  }

  if (update.install) {
    // The snapshot replaces the log. An earlier append could wait for ever, because execution stops and frees no
    // buffer.
    std::erase_if(actions_, [](const Action& each) { return std::holds_alternative<AppendAction>(each); });
    kept_bytes_ = 0;
    actions_.emplace_back(InstallAction{*update.install});
  }

  for (consensus::Message& message : update.messages) {
    if (sends_at_once && std::holds_alternative<AppendRequest>(message.body)) {
      static_cast<void>(run(message));
    } else if (actions_.size() < queued_actions_limit) {
      actions_.emplace_back(std::move(message));
    }
  }
  update.clear();
}

void LogAppender::keep_batches() {
  for (Action& each : actions_ | std::views::reverse) {
    auto* const action = std::get_if<AppendAction>(&each);
    if (action == nullptr || action->batches.empty()) continue;
    if (!action->kept.empty()) break;
    keep_batches(*action);
  }
  merge_last_appends();
}

void LogAppender::keep_batches(AppendAction& action) {
  std::size_t bytes = 0;
  for (const BatchView& batch : action.batches) bytes += entry_bytes(batch.payload.size());
  kept_bytes_ += bytes;
  std::byte* at = action.kept.emplace_back(bytes).data();
  for (BatchView& batch : action.batches) {
    const std::size_t length = batch.payload.size();
    std::memcpy(at, batch.header, sizeof(BatchHeader));
    if (length != 0) std::memcpy(at + sizeof(BatchHeader), batch.payload.data(), length);
    batch = {reinterpret_cast<const BatchHeader*>(at), {at + sizeof(BatchHeader), length}};
    at += entry_bytes(length);
  }
}

/// A burst can have thousands of small requests. They are merged, because several functions read the whole queue.
void LogAppender::merge_last_appends() {
  if (actions_.size() < 3) return;  // The first action is running, and its acknowledgement should not wait.
  auto* const earlier = std::get_if<AppendAction>(&actions_.end()[-2]);
  auto* const later = std::get_if<AppendAction>(&actions_.back());
  if (earlier == nullptr || later == nullptr) return;
  if (earlier->batches.empty() || later->batches.empty()) return;
  const bool are_adjacent = earlier->append.first_index + earlier->batches.size() == later->append.first_index;
  if (!are_adjacent || earlier->batches.size() >= AppendSender::max_request_batches) return;
  earlier->append.ticket = later->append.ticket;
  std::ranges::move(later->append.entries, std::back_inserter(earlier->append.entries));
  std::ranges::move(later->batches, std::back_inserter(earlier->batches));
  std::ranges::move(later->kept, std::back_inserter(earlier->kept));
  actions_.pop_back();
}

int LogAppender::run_actions() {
  int done = context_.no_ops.empty() ? 0 : move_no_ops_to_pool();
  while (!actions_.empty() && !context_.state.has_ended()) {
    const bool is_complete = std::visit([this](auto& action) { return run(action); }, actions_.front());
    if (!is_complete) return done + send_ahead();
    if (const auto* const append = std::get_if<AppendAction>(&actions_.front()); append != nullptr)
      for (const std::vector<std::byte>& copy : append->kept) kept_bytes_ -= copy.size();
    actions_.pop_front();
    ++done;
  }
  return done;
}

/// Lets votes and replies overtake a blocked append, to avoid deadlock. For example, an append may wait for a batch
/// buffer that is freed only after the leader receives this node's reply.
/// A leader's append requests also overtake its own writes, so that a slow disk does not stop its heartbeats.
int LogAppender::send_ahead() {
  if (!std::holds_alternative<AppendAction>(actions_.front())) return 0;
  int sent = 0;
  for (auto each = actions_.begin(); each != actions_.end() && !context_.state.has_ended();) {
    if (std::holds_alternative<InstallAction>(*each)) break;
    if (auto* const vote = std::get_if<VoteAction>(&*each); vote != nullptr && !run(*vote)) break;
    if (std::holds_alternative<AppendAction>(*each)) {
      ++each;
      continue;
    }
    if (auto* const message = std::get_if<consensus::Message>(&*each)) static_cast<void>(run(*message));
    each = actions_.erase(each);
    ++sent;
  }
  return sent;
}

bool LogAppender::run(VoteAction& action) {
  if (!action.asked) context_.writer.maintenance().request_vote(action.vote.term, stored_vote(action.vote.voted_for));
  action.asked = true;
  return vote_of(context_.writer.hard_state()) == action.vote;
}

[[gnu::no_stack_protector]] bool LogAppender::run(AppendAction& action) {
  if (action.append.first_index > context_.writer.appended_index()) action.conflicts_truncated = true;
  if (!action.conflicts_truncated && !truncate_conflicts(action)) return false;

  for (; action.placed < action.append.entries.size(); ++action.placed) {
    const consensus::Index index = action.append.first_index + action.placed;
    if (!place_entry(action, action.placed) || !context_.writer.can_append()) return false;
    // Store the latest commit index with the batch. A restart loads every batch after the stored commit index into
    // memory, so that index must not lag far behind.
    context_.writer.set_commit_index(committed_here());
    const auto queued = context_.no_ops.find(index);
    const BatchView batch = queued ? *queued : context_.pool.hashed_view(index);
    context_.writer.append(batch, action.append.entries[action.placed].term);
    if (context_.writer.durability() == Durability::write && is_decision(batch)) action.has_decision = true;
  }

  // What a member stores because of a decision must not outlast the record.
  const auto& entries = action.append.entries;
  const bool needs_sync =
      action.has_decision || std::ranges::contains(entries, EntryKind::membership, &consensus::Entry::kind);
  placed_.push_back({action.append.ticket, action.append.first_index + entries.size() - 1, needs_sync});
  return true;
}

/// Truncates the conflicting suffix. Returns true when the append can proceed.
bool LogAppender::truncate_conflicts(AppendAction& action) {
  const consensus::Index first = action.append.first_index;
  JournalWriter& writer = context_.writer;
  if (first <= protected_index_) {
    context_.fail_after_loss(first, protected_index_);
    return false;
  }
  if (writer.durable_index() != writer.appended_index() || !placed_.empty()) return false;

  const JournalPosition target = position_following(first - 1);
  log(LogLevel::info, "cluster", "truncating uncommitted batches {} to {}, which conflict with the leader's log", first,
      writer.appended_index());
  if (auto asked = writer.truncate_to(target); !asked) {
    context_.state.fail_with(asked.error());
    return false;
  }

  repair_.note_truncation();
  context_.no_ops.truncate_after(target.index);
  if (!context_.no_ops.end()) context_.sequencer.rewind_to(target);
  LOCKSTEP_CROSS_CHECK(log_end().index == target.index && context_.sequencer.end().index == context_.pool.sealed(),
                       "the sequencer and the batch pool must end where the journal was truncated");

  submitted_ = std::min(target.index, submitted_);
  truncated_to_ = submitted_;
  while (uncommitted_.back().index > target.index) uncommitted_.pop_back();
  action.conflicts_truncated = true;
  return true;
}

JournalPosition LogAppender::position_following(consensus::Index index) const {
  if (const auto queued = context_.no_ops.find(index)) return position_after(*queued->header);
  LOCKSTEP_ASSERT(index >= uncommitted_.front().index && index <= uncommitted_.back().index,
                  "a committed batch must not be truncated");
  return uncommitted_[index - uncommitted_.front().index];
}

/// Adds the batch of one Raft entry to the in-memory log (the batch pool). If the pool is full, a new leader's no-op
/// entry is kept in a separate queue (NoOpQueue) instead. Returns false if the caller must retry later.
[[gnu::no_stack_protector]] bool LogAppender::place_entry(const AppendAction& action, std::size_t entry) {
  const consensus::Index index = action.append.first_index + entry;
  if (index <= log_end().index) return true;
  if (!action.batches.empty()) return place_batch(action.batches[entry]);
  LOCKSTEP_ASSERT(action.append.entries[entry].kind == EntryKind::no_op,
                  "a log entry that carries no batch must be a leader's no-op entry");
  return place_batch(NoOpQueue::build(log_end(), action.append.entries[entry].term).view());
}

bool LogAppender::place_batch(const BatchView& batch) {
  BatchPool& pool = context_.pool;
  const BatchHeader& header = *batch.header;
  const JournalPosition end = log_end();
  const bool follows_log =
      header.prev_chain == end.chain && header.first_seq == end.seq + 1 && header.first_time_ns >= end.time_ns;
  const bool suits_schema = header.schema_id == context_.writer.schema_id() || is_quiet(batch);
  const bool is_valid = follows_log && suits_schema && batch.payload.size() <= pool.max_batch_bytes();
  if (!is_valid) {
    context_.state.fail_with(
        {ErrorCode::diverged,
         fmt::format("{}: batch {} from the leader does not follow the local journal (it expects chain hash {}, and "
                     "the journal ends with {}) or exceeds [batches] max_bytes; in a new or restored cluster, check "
                     "that all members were first started with the same [cluster] members; otherwise compare the "
                     "output of `lockstep journal dump` on both nodes",
                     context_.directory, header.index, header.prev_chain.short_hex(), end.chain.short_hex())});
    return false;
  }
  if (context_.no_ops.end() || !pool.can_open(header.index)) return context_.no_ops.push(batch);
  context_.sequencer.follow(batch);
  adopt_last_batch();
  return true;
}

/// A new leader's no-op entry waits in a separate queue if the batch pool is full. Moves such entries into
/// the pool as buffers become free. An entry moves only once it is durable, because the journal writer reads it from
/// the queue.
int LogAppender::move_no_ops_to_pool() {
  for (int moved = 0;; ++moved) {
    const consensus::Index index = context_.sequencer.end().index + 1;
    const auto queued = context_.no_ops.find(index);
    const bool is_durable = queued && !context_.writer.truncating() && index <= context_.writer.durable_index();
    if (!is_durable || !context_.pool.can_open(index)) return moved;
    context_.sequencer.follow(*queued);
    context_.no_ops.pop();
    adopt_last_batch();
  }
}

/// Starts installing a snapshot. Returns false, because the install stops the replicator, so no later action may run.
bool LogAppender::run(const InstallAction& action) {
  snapshots_.install(action.snapshot);
  return false;
}

/// Sends a Raft message. Raft forgets its commit index on restart, so this function raises an append request's commit
/// index to at least the one read from the journal at startup. A lagging follower needs that index to apply its batches
/// and free their buffers.
[[gnu::noinline]] bool LogAppender::run(consensus::Message& message) {
  if (auto* const request = std::get_if<AppendRequest>(&message.body); request != nullptr)
    request->commit_index = std::max(request->commit_index, committed_before_);
  else
    check_promise(message);
  sender_.send(message);
  return true;
}

/// Asserts that the disk holds what a message tells its recipient.
void LogAppender::check_promise(const consensus::Message& message) const {
  const auto check_vote = [this](const consensus::HardVote& vote) {
    const consensus::HardVote stored = vote_of(context_.writer.hard_state());
    LOCKSTEP_CROSS_CHECK(stored == vote || stored.term > vote.term, "a vote must be durable before it is sent");
  };
  if (const auto* const reply = std::get_if<consensus::AppendReply>(&message.body)) {
    LOCKSTEP_CROSS_CHECK(reply->rejected_index != 0 || reply->last_index <= context_.writer.stored_index(),
                         "a batch must be stored before it is acknowledged");
  } else if (const auto* const request = std::get_if<consensus::VoteRequest>(&message.body)) {
    if (!request->pre_vote) check_vote({request->term, context_.self});
  } else if (const auto* const vote = std::get_if<consensus::VoteReply>(&message.body)) {
    if (vote->granted && !vote->pre_vote) check_vote({vote->term, message.peer});
  }
}

[[gnu::no_stack_protector]] consensus::Index LogAppender::sendable_end() const {
  consensus::Index end = log_end().index;
  if (sync_before_sending_ > context_.writer.durable_index()) end = std::min(end, sync_before_sending_ - 1);
  for (const Action& each : actions_) {
    const auto* const action = std::get_if<AppendAction>(&each);
    const bool may_replace_batches = action != nullptr && !action->batches.empty() && !action->conflicts_truncated;
    if (may_replace_batches) end = std::min(end, action->append.first_index - 1);
  }
  return end;
}

LogAppender::DurableAppends LogAppender::take_durable() {
  DurableAppends durable;
  for (; has_durable(); placed_.pop_front()) {
    LOCKSTEP_ASSERT(placed_.front().ticket > durable.newest, "durable appends must be reported in order");
    durable.newest = placed_.front().ticket;
    ++durable.count;
  }
  return durable;
}

consensus::Index LogAppender::committed_here() const {
  return std::min({context_.engine.status().commit_index, agreed_end(), context_.commit_limit});
}

/// Returns the index up to which the local journal agrees with the Raft log. Later batches may still be truncated.
[[gnu::always_inline]] inline consensus::Index LogAppender::agreed_end() const {
  // Exclude batches that replace truncated ones until the truncation is durable. A crash before then would bring back
  // the old batches, so the new ones must not be executed yet.
  consensus::Index end = context_.writer.truncating() ? truncated_to_ : context_.sequencer.end().index;
  for (const Action& each : actions_)
    if (const auto* const action = std::get_if<AppendAction>(&each); action != nullptr && !action->conflicts_truncated)
      end = std::min(end, action->append.first_index - 1);
  return end;
}

void LogAppender::note_committed(consensus::Index index) {
  LOCKSTEP_ASSERT(index <= uncommitted_.back().index, "a batch must be in the Raft log before it commits");
  while (uncommitted_.front().index < index) uncommitted_.pop_front();
}

}  // namespace lockstep::cluster
