// SPDX-License-Identifier: Apache-2.0
#include "cluster/recovery/divergence_monitor.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <bit>
#include <cerrno>
#include <memory>

#include "base/log.hpp"
#include "runtime/storage/checkpoint_agent.hpp"

namespace lockstep::cluster {

DivergenceMonitor::DivergenceMonitor(Context& context, LeadershipTransfer& transfer, const Verdicts& verdicts,
                                     Epochs& epochs, Options options)
    : context_(context),
      transfer_(transfer),
      verdicts_(verdicts),
      epochs_(epochs),
      options_(std::move(options)),
      fence_(options_.fence),
      newest_served_(options_.last_recorded),
      matched_batch_(options_.last_served.batch) {
  context.agreement.detect_down_with([&context](consensus::NodeId node) { return !context.peers.is_connected(node); });
  context.may_send_snapshot = !fence_ || context.writer.hard_state().snapshot_index < fence_->batch;
  if (!fence_ || fence_->has_lost_state()) return;

  // The last recorded hashes are those that diverged.
  const bool has_served = options_.last_served.batch >= fence_->batch;
  newest_served_ = has_served ? options_.last_served : fence_->expected.value_or(Checkpoint());
}

// Comparing.

void DivergenceMonitor::take_checkpoint(const Checkpoint& checkpoint, bool is_served) {
  if (!context_.state.is_working()) return;
  if (context_.snapshots != nullptr) epochs_.enter(context_.snapshots->last_break());

  newest_checkpoint_ = checkpoint;
  context_.peers.broadcast(checkpoint, is_served ? PeerFrameKind::served : PeerFrameKind::checkpoint);
  if (is_served) note_served(checkpoint);
  if (!epochs_.is_current(checkpoint.batch)) return;

  handle_verdict(context_.agreement.note(context_.self, checkpoint));
  compare_served(checkpoint);
}

/// Resends the newest state hash to a reconnected peer, which may have missed it. The peer gets it before any vote.
void DivergenceMonitor::on_handshake_done(consensus::NodeId peer, bool is_log_only) {
  context_.agreement.note_log_only(peer, is_log_only);
  // The peer may have reported batches that the whole cluster has lost since, and whose indexes will be used again.
  if (context_.writer.durability() == Durability::write) context_.agreement.forget_reports_ahead(peer);

  epochs_.on_connected(peer);
  if (fence_ || newest_served_.batch != 0)
    context_.peers.send(peer, fence_ ? PeerFrameKind::fenced : PeerFrameKind::served,
                        object_bytes(body_of(newest_served_)));
  if (context_.is_log_only && has_uncompared_results() && options_.last_served != newest_served_)
    context_.peers.send(peer, PeerFrameKind::fenced, object_bytes(body_of(options_.last_served)));
  if (newest_checkpoint_ && newest_checkpoint_ != newest_served_)
    context_.peers.send(peer, PeerFrameKind::checkpoint, object_bytes(body_of(*newest_checkpoint_)));
}

void DivergenceMonitor::on_checkpoint(consensus::NodeId peer, PeerFrameKind kind, const Checkpoint& checkpoint) {
  if (kind == PeerFrameKind::fenced) context_.agreement.note_fenced(peer);
  // A fenced member votes, so it must be able to tell a candidate what the clients have seen.
  if (context_.is_log_only && kind == PeerFrameKind::served && peer == context_.engine.status().leader)
    note_served(checkpoint);
  if (context_.state.has_ended()) return;

  if (context_.is_log_only) {
    if (has_uncompared_results() && kind != PeerFrameKind::fenced) compare_released(peer, checkpoint);
    return;
  }
  if (kind == PeerFrameKind::fenced && checkpoint.batch != 0) send_own_hashes(peer, checkpoint.batch);
  if (!epochs_.is_current(checkpoint.batch)) return;

  if (kind != PeerFrameKind::fenced) handle_verdict(context_.agreement.note(peer, checkpoint));
  if (kind == PeerFrameKind::checkpoint) return;

  served_.emplace(checkpoint.batch, Served{peer, checkpoint});
  if (served_.size() > CheckpointAgreement::kept) served_.erase(served_.begin());
  if (const auto own = options_.find_own(checkpoint.batch)) compare_served(*own);
}

void DivergenceMonitor::on_skip_break(const Skip& skip) {
  const HistoryBreak& committed = skip.history_break;
  epochs_.enter(committed);
  if (context_.is_standalone || fence_) return;

  const HardState& state = context_.writer.hard_state();
  const std::uint64_t executed_epoch = context_.snapshots != nullptr ? context_.snapshots->last_break().last_batch : 0;
  if (std::max(executed_epoch, state.confirmed_break.last_batch) >= committed.last_batch) return;

  const bool has_executed = !context_.is_log_only && context_.pool.executed_by_all() > committed.equal_batch;
  const bool has_released = has_executed && last_served() > committed.equal_batch;
  const bool starts_after_skip =
      state.snapshot_index >= skip.invocation.batch && committed.covers(state.snapshot_index);
  if (!has_released && !starts_after_skip) return;

  const std::uint64_t batch = committed.equal_batch + 1;
  begin_fence({.batch = batch, .cause = Fence::Cause::choice, .equal_batch = committed.equal_batch}, 0);
}

/// Applies rule 1.
void DivergenceMonitor::handle_verdict(const AgreementVerdict& verdict) {
  if (fence_) return;
  const CheckpointAgreement& agreement = context_.agreement;
  std::erase_if(reported_, [&](consensus::NodeId peer) { return !agreement.differing().contains(peer); });
  if (verdict.kind == Agreement::pending || verdict.kind == Agreement::agreed) return;

  if (verdict.kind != Agreement::other_differs) {
    const auto cause = verdict.majority ? Fence::Cause::majority : Fence::Cause::undecided;
    return begin_fence({verdict.batch, verdict.majority, cause, agreed_batch()},
                       agreement.differing_peer(verdict.batch));
  }

  log(LogLevel::error, "cluster", "node {} diverged from the majority at batch {}; see its log for recovery steps:\n{}",
      verdict.node, verdict.batch, agreement.describe(verdict.batch));
  const bool is_new = reported_.insert(verdict.node).second;
  if (listener_ && is_new) listener_({verdict.batch, agreed_batch(), verdict.node, true});
}

/// Applies rule 2. Two members have served a checkpoint if the leader changed since the previous one.
void DivergenceMonitor::compare_served(const Checkpoint& own) {
  LOCKSTEP_ASSERT(epochs_.is_current(own.batch), "only hashes of the same epoch may be compared");

  std::optional<Served> differing;
  for (; !served_.empty() && served_.begin()->first <= own.batch; served_.erase(served_.begin())) {
    const Served& served = served_.begin()->second;
    if (served.hashes.chain != own.chain) continue;

    if (served.hashes.effects == own.effects) {
      note_served(own);
      peer_matched_batch_ = std::max(peer_matched_batch_, own.batch);
    } else {
      differing = served;
    }
  }
  if (!differing || fence_ || own.batch <= matched_batch_) return;

  // This member's own replies count as equal only as far as a majority has confirmed them.
  const std::uint64_t equal_batch = std::max(peer_matched_batch_, std::min(matched_batch_, agreed_batch()));
  begin_fence({own.batch, differing->hashes, Fence::Cause::leader, equal_batch}, differing->sender);
}

void DivergenceMonitor::note_served(const Checkpoint& served) {
  matched_batch_ = std::max(matched_batch_, served.batch);
  if (served.batch >= newest_served_.batch) newest_served_ = served;
}

// Leaving the service.

/// Returns false if the write has failed the node.
bool DivergenceMonitor::record_fence(const Fence& fence, const std::string& details) {
  if (auto written = store_fence(context_.disk, context_.directory, fence, details); !written) {
    context_.state.fail_with({written.error().code, fmt::format("this member {}, and cannot record that: {}",
                                                                fence.text(), written.error().message)});
    return false;
  }

  log(LogLevel::error, "cluster",
      "this member {}, and is fenced: it stores the log and votes, but does not execute:\n{}", fence.text(), details);
  return true;
}

/// The executors cannot reach a final checkpoint, so to its peers this member ends as in a crash.
void DivergenceMonitor::leave_at_once(const LocalDivergence& found) {
  if (context_.is_standalone)
    return context_.state.fail_with(
        {ErrorCode::diverged,
         fmt::format("{0}: {1}. No client has seen the wrong object. Start the node again; if it still diverges, run: "
                     "{2} recover unfence --data {0}",
                     context_.directory, found.details, program_invocation_name)});

  if (!record_fence(found.fence, found.details)) return;
  fence_ = found.fence;
  is_fenced_ = true;
  context_.engine.may_lead(false);
  context_.state.request_reopening();
}

/// `peer` has other hashes than this member.
void DivergenceMonitor::begin_fence(Fence fence, consensus::NodeId peer) {
  // The effects hash is cumulative, but a root can become equal again.
  if (fence.equal_batch >= fence.batch) fence.equal_batch = 0;
  if (listener_) listener_({fence.batch, fence.equal_batch, peer, false});

  if (const std::uint64_t snapshot = context_.writer.hard_state().snapshot_index; snapshot < fence.batch)
    fence.equal_batch = std::max(fence.equal_batch, snapshot);
  if (!record_fence(fence, context_.agreement.describe(fence.batch))) return;

  // If the effects differ, rule 2 leaves no member to take over.
  const auto own = options_.find_own(fence.batch);
  must_transfer_ = own && fence.expected && own->effects == fence.expected->effects;
  fence_ = fence;
  if (!context_.leadership.sequencing.load(std::memory_order_relaxed)) stop_serving();
}

/// A leader has answered more clients since the checkpoint that differs. A final checkpoint covers those replies.
void DivergenceMonitor::stop_serving() {
  if (context_.leadership.sequencing.load(std::memory_order_relaxed) && !context_.sequencer.is_frozen()) {
    if (!context_.sequencer.seal_checkpoint()) return;
    final_batch_ = context_.sequencer.end().index;
  }
  is_fenced_ = true;
  context_.engine.may_lead(false);
}

void DivergenceMonitor::reopen_fenced() {
  const consensus::Status& status = context_.engine.status();
  if (status.role == consensus::Role::leader) {
    if (newest_checkpoint_.value_or(Checkpoint()).batch < final_batch_) return;
    if (must_transfer_) transfer_.request();
    must_transfer_ = false;
    if (transfer_.is_requested() || status.transferring_to != 0) return;
  }
  context_.state.request_reopening();
}

consensus::NodeId DivergenceMonitor::poll() {
  if (context_.state.has_ended()) return 0;
  if (const auto found = options_.find_local ? options_.find_local() : std::nullopt) {
    leave_at_once(*found);
    return 0;
  }
  if (const std::uint64_t batch = ordered_batch_.load(std::memory_order_relaxed); batch != 0 && !fence_)
    begin_fence({.batch = batch, .cause = Fence::Cause::choice}, context_.agreement.differing_peer(batch));

  if (context_.is_log_only && fence_) take_next_step();
  if (context_.is_log_only || !fence_) epochs_.poll();
  if (context_.is_log_only) return pass_on_log();
  if (!fence_) return 0;

  if (!is_fenced_) stop_serving();
  if (is_fenced_) reopen_fenced();
  return 0;
}

// Returning to the service.

/// A fenced peer asks for them, because this member may have pruned them by the time of the repair.
void DivergenceMonitor::send_own_hashes(consensus::NodeId peer, std::uint64_t batch) {
  const auto own = std::make_shared<std::optional<Checkpoint>>(options_.find_own(batch));
  const auto send = [=, this] {
    if (*own) context_.peers.send(peer, PeerFrameKind::checkpoint, object_bytes(body_of(**own)));
  };
  if (*own || !context_.may_read_for_peer()) return send();

  const auto read = [=, this] {
    const auto entries = read_hash_entries_from(context_.disk, context_.directory, batch, 1);
    if (entries && !entries->empty() && entries->front().index == batch) *own = checkpoint_of(entries->front());
  };
  context_.writer.run_in_background(read, send);
}

/// Returns true if this member is fenced, and no majority is known to have had the results that it has released.
bool DivergenceMonitor::has_uncompared_results() const {
  return fence_ && options_.last_served.batch > std::max(fence_->equal_batch, fence_->compared_batch);
}

void DivergenceMonitor::compare_released(consensus::NodeId peer, const Checkpoint& other) {
  const Checkpoint& released = options_.last_served;
  if (other.chain != released.chain || other.effects != released.effects) return;

  const consensus::Membership& members = context_.engine.membership();
  for (const consensus::NodeId node : {peer, context_.self})
    if (consensus::is_voter(members, node)) witnesses_ |= node_set_of(node);
  if (std::cmp_greater(2 * std::popcount(witnesses_), consensus::voter_count(members)))
    update_fence([&](Fence& fence) { fence.compared_batch = released.batch; });
}

void DivergenceMonitor::take_next_step() {
  const Rejoin rejoin = rejoin_after(epochs_.last_break(), *fence_, context_.writer.hard_state(), last_served());
  const Fence::Next step = fence_->next;
  const Fence::Next next = epochs_.next_step(*fence_, rejoin);
  if (next == step) return;

  // An operator's order may have changed the stored step.
  update_fence([&](Fence& fence) {
    if (fence.next == step) fence.next = next;
  });
  if (next != Fence::Next::fetch) return context_.state.request_reopening();

  log(LogLevel::warning, "cluster", "this member's state precedes the last break; fetching the leader's state");
}

void DivergenceMonitor::update_fence(const std::function<void(Fence&)>& change) {
  const auto stored = change_fence(context_.disk, context_.directory, change);
  if (!stored) return context_.state.fail_with(stored.error());

  LOCKSTEP_ASSERT(stored->has_value(), "a fence must last until the member starts again");
  fence_ = *stored;
}

bool DivergenceMonitor::needs_whole_log() const {
  const consensus::NodeId leader = context_.engine.status().leader;
  return context_.is_log_only && (leader == 0 || leader == context_.self || context_.agreement.is_log_only(leader));
}

/// A voter that executes cannot be elected while the log-only voters have longer logs. One of those then leads, without
/// serving, until that voter has its log. Returns the voter while this member leads.
consensus::NodeId DivergenceMonitor::pass_on_log() {
  consensus::NodeId successor = 0;
  consensus::Index longest_log = 0;
  for (const consensus::NodeId peer : context_.peers.connected()) {
    if (!consensus::is_voter(context_.engine.membership(), peer) || context_.agreement.is_log_only(peer)) continue;
    if (verdicts_.is_before_crash(peer)) continue;

    const consensus::Index matched = context_.engine.progress(peer).value_or(consensus::PeerProgress()).match_index;
    if (matched < longest_log) continue;
    longest_log = matched;
    successor = peer;
  }

  const consensus::Status& status = context_.engine.status();
  const std::uint64_t now_ms = context_.state.now_ms();
  if (successor == 0 || status.leader != 0 || !leaderless_since_ms_) leaderless_since_ms_ = now_ms;
  leaderless_ms_ = now_ms - *leaderless_since_ms_;

  const bool has_serving_leader = status.leader != 0 && !needs_whole_log();
  is_needed_as_leader_ = !has_serving_leader && (verdicts_.must_lead() || epochs_.has_proposal());
  return status.settled && status.transferring_to == 0 ? successor : 0;
}

}  // namespace lockstep::cluster
