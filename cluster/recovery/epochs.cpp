// SPDX-License-Identifier: Apache-2.0
#include "cluster/recovery/epochs.hpp"

#include <algorithm>

#include "base/log.hpp"
#include "journal/read/reader.hpp"

namespace lockstep::cluster {
namespace {

/// How many election timeouts a member leaves to a peer that restarts with the fetched state.
constexpr std::uint64_t timeouts_for_rejoining = 30;

}  // namespace

Rejoin rejoin_after(const HistoryBreak& last_break, const Fence& fence, const HardState& state,
                    std::uint64_t served_batch) {
  const std::uint64_t agreed_batch = std::max(fence.equal_batch, state.snapshot_index);
  const bool has_entered = std::max(agreed_batch, state.confirmed_break.last_batch + 1) > last_break.last_batch;
  if (has_entered || fence.batch <= last_break.equal_batch) return Rejoin::unaffected;

  if (served_batch <= fence.equal_batch) return Rejoin::fetches;
  if (last_break.covers(served_batch)) return fence.has_lost_state() ? Rejoin::fetches : Rejoin::keeps_state;
  return served_batch <= fence.compared_batch ? Rejoin::fetches : Rejoin::unaffected;
}

Epochs::Epochs(Context& context, std::span<const Skip> skips, std::uint64_t election_ms)
    : context_(context), election_ms_(election_ms) {
  // The record of a skip is appended with that skip.
  const HistoryBreak& confirmed = context.writer.hard_state().confirmed_break;
  awaits_break_ = confirmed.exists() && context.snapshots != nullptr && !context.is_log_only &&
                  std::ranges::count(skips, confirmed, &Skip::history_break) == 0;

  for (const Skip& skip : skips) enter(skip.history_break);
  if (context.snapshots != nullptr) enter(context.snapshots->last_break());
  enter(confirmed);
}

// Learning of a break.

void Epochs::enter(const HistoryBreak& committed) {
  if (committed.last_batch <= own_.committed.last_batch) return;

  EpochReport next = own_;
  next.committed = committed;
  announce(next);

  const std::lock_guard lock(mutex_);
  published_ = committed;
}

HistoryBreak Epochs::published_break() const {
  const std::lock_guard lock(mutex_);
  return published_;
}

void Epochs::announce(const EpochReport& report) {
  if (report == own_) return;

  own_ = report;
  for (const consensus::NodeId peer : context_.peers.connected())
    context_.peers.send(peer, PeerFrameKind::epoch, object_bytes(own_));
}

void Epochs::on_connected(consensus::NodeId peer) {
  peers_.erase(peer);
  if (own_ != EpochReport()) context_.peers.send(peer, PeerFrameKind::epoch, object_bytes(own_));
}

void Epochs::on_report(consensus::NodeId peer, const EpochReport& report) {
  peers_[peer] = {report, context_.state.now_ms()};
  enter(report.committed);
  if (report.outcome != ProposalOutcome::open) outcome_ = report.outcome;
}

// Committing a break.

/// Returns a member whose proposal has no outcome yet, or 0.
consensus::NodeId Epochs::find_proposer() const {
  if (own_.proposed.exists() && outcome_ == ProposalOutcome::open) return context_.self;

  for (const auto& [id, peer] : peers_)
    if (peer.report.proposed.exists() && context_.peers.is_connected(id)) return id;
  return 0;
}

void Epochs::append_proposed_break() {
  const consensus::NodeId proposer = find_proposer();
  if (proposer == 0 || !context_.may_append()) return;

  const consensus::Status& status = context_.engine.status();
  const EpochReport report = proposer == context_.self ? own_ : peers_[proposer].report;
  const HistoryBreak& proposed = report.proposed;
  if (std::min(status.commit_index, context_.pool.durable().read()) < status.last_index) return;

  const Result<bool> outdated = is_outdated(proposed);
  if (!outdated) return context_.state.fail_with(outdated.error());
  if (*outdated) return answer(proposer, ProposalOutcome::outdated);
  if (appended_.term != status.term || appended_.record != proposed) return append(proposed, report.proposed_by);

  LOCKSTEP_ASSERT(appended_.batch <= status.commit_index, "a member must act only on a committed break");
  enter(proposed);
  answer(proposer, ProposalOutcome::committed);
}

/// The proposer may have been down while another member served. The range would omit those results.
Result<bool> Epochs::is_outdated(const HistoryBreak& proposed) const {
  if (proposed.last_batch >= context_.engine.status().last_index) return false;

  const auto oldest = LOCKSTEP_TRY(JournalReader::open(context_.disk, context_.directory, 0));
  if (oldest.position().index > proposed.last_batch) return true;

  auto reader = LOCKSTEP_TRY(JournalReader::open(context_.disk, context_.directory, proposed.last_batch + 1));
  for (;;) {
    const auto batch = LOCKSTEP_TRY(reader.next());
    if (!batch) return false;

    for (RecordCursor records(batch->payload); const auto record = records.next();)
      if (record->header->kind == RecordKind::message || break_in(*record).value_or(proposed) != proposed) return true;
  }
}

void Epochs::answer(consensus::NodeId proposer, ProposalOutcome outcome) {
  if (proposer == context_.self) {
    outcome_ = outcome;
    return;
  }

  EpochReport report = own_;
  report.outcome = outcome;
  context_.peers.send(proposer, PeerFrameKind::epoch, object_bytes(report));
  peers_[proposer].report.proposed = {};
}

/// A standalone node decides alone, so its hard state can have a break before its journal. So could a member of 0.6.
void Epochs::append_own_break() {
  const consensus::Status& status = context_.engine.status();
  const bool has_executed_log = context_.pool.executed_by_all() >= status.last_index;

  const HistoryBreak& confirmed = context_.writer.hard_state().confirmed_break;
  awaits_break_ = context_.snapshots->last_break().last_batch < confirmed.last_batch;
  if (awaits_break_ && has_executed_log && appended_.term != status.term) append(confirmed, /*ordered_by=*/{});
}

void Epochs::append(const HistoryBreak& record, const OperatorName& ordered_by) {
  if (!context_.may_append()) return;

  // The range may end with batches that never committed. The record must follow it.
  Sequencer& sequencer = context_.sequencer;
  while (sequencer.end().index < record.last_batch)
    if (!sequencer.seal_control(RecordKind::checkpoint, {})) return;
  if (!sequencer.seal_control(RecordKind::history_break, object_bytes(record), ordered_by)) return;

  appended_ = {context_.engine.status().term, sequencer.end().index, record};
  log(LogLevel::warning, "cluster", "recording a break in the history: {}", record.text());
}

// Acting on a break.

Fence::Next Epochs::next_step(const Fence& fence, Rejoin rejoin) {
  LOCKSTEP_ASSERT(context_.is_log_only, "a member must have stopped executing before it replaces its state");
  const bool proposes = fence.next == Fence::Next::propose;
  announce({.committed = own_.committed,
            .proposed = proposes ? fence.confirmed_break : HistoryBreak(),
            .is_rejoining = !proposes && rejoin == Rejoin::fetches,
            .proposed_by = proposes ? fence.ordered_by : OperatorName()});

  if (proposes) {
    if (has_serving_leader() || outcome_ == ProposalOutcome::outdated) return Fence::Next::wait;
    return outcome_ == ProposalOutcome::committed ? Fence::Next::resume : Fence::Next::propose;
  }

  const bool may_fetch = fence.next == Fence::Next::wait && rejoin == Rejoin::fetches;
  return may_fetch && !is_other_rejoining() && has_serving_leader() ? Fence::Next::fetch : fence.next;
}

bool Epochs::has_serving_leader() const {
  const consensus::NodeId leader = context_.engine.status().leader;
  return leader != 0 && context_.peers.is_connected(leader) && !context_.agreement.is_log_only(leader);
}

/// Members rejoin in the order of their IDs, because each restarts, and the quorum may need the others meanwhile.
bool Epochs::is_other_rejoining() {
  const std::uint64_t now_ms = context_.state.now_ms();
  bool is_found = false;
  for (auto& [id, peer] : peers_) {
    if (context_.peers.is_connected(id)) peer.connected_ms = now_ms;
    const bool is_recent = now_ms - peer.connected_ms < timeouts_for_rejoining * election_ms_;
    if (id < context_.self && peer.report.is_rejoining != 0 && is_recent) is_found = true;
  }
  return is_found;
}

}  // namespace lockstep::cluster
