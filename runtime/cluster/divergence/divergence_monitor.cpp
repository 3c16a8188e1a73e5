// SPDX-License-Identifier: Apache-2.0
#include "runtime/cluster/divergence/divergence_monitor.hpp"

#include <fmt/format.h>

#include "base/log.hpp"
#include "runtime/cluster/divergence/marker_files.hpp"

namespace lockstep::cluster {

void DivergenceMonitor::take_checkpoint(const Checkpoint& checkpoint) {
  if (!context_.state.is_working()) return;
  context_.peers.broadcast(checkpoint);
  newest_checkpoint_ = checkpoint;
  handle_verdict(context_.agreement.note(context_.self, checkpoint));
}

/// Resends the newest state hash to a reconnected peer, which may have missed it. In an idle cluster, the peer would
/// otherwise wait indefinitely for the next hash.
void DivergenceMonitor::on_handshake_done(consensus::NodeId peer, bool is_log_only) {
  context_.agreement.note_log_only(peer, is_log_only);
  // The peer may have reported batches that the whole cluster has lost since, and whose indexes will be used again.
  if (context_.writer.durability() == Durability::write) context_.agreement.forget_reports_ahead(peer);
  if (newest_checkpoint_)
    context_.peers.send(peer, PeerFrameKind::checkpoint, object_bytes(body_of(*newest_checkpoint_)));
}

void DivergenceMonitor::on_checkpoint(consensus::NodeId peer, const Checkpoint& checkpoint) {
  if (context_.state.is_working()) handle_verdict(context_.agreement.note(peer, checkpoint));
}

void DivergenceMonitor::handle_verdict(const AgreementVerdict& verdict) {
  if (fenced_) return;
  raise_alarm(verdict);
  switch (verdict.kind) {
    case Agreement::pending:
    case Agreement::agreed:
      return;
    case Agreement::other_differs:
      log(LogLevel::error, "cluster",
          "node {} diverged from the majority at batch {}; see its log for recovery steps:\n{}", verdict.node,
          verdict.batch, context_.agreement.describe(verdict.batch));
      return;
    case Agreement::self_differs:
      return fence(verdict);
    case Agreement::undecided:
      break;
  }
  const std::string known = context_.agreement.describe(verdict.batch);
  if (auto written = write_evidence(context_.disk, context_.directory, first_line_undecided(verdict.batch) + known);
      !written)
    log(LogLevel::error, "cluster", "{}", written.error().message);
  context_.state.fail_with(
      {ErrorCode::diverged, fmt::format("no majority of members agreed on the state at batch {} (hashes in {}/{}); "
                                        "run 'replay bisect' on two members' divergence bundles, fix the cause, then "
                                        "run 'lockstep cluster unfence --data {}' on each member and restart it:\n{}",
                                        verdict.batch, context_.directory, evidence_name, context_.directory, known)});
}

void DivergenceMonitor::raise_alarm(const AgreementVerdict& verdict) {
  const CheckpointAgreement& agreement = context_.agreement;
  std::erase_if(reported_, [&](consensus::NodeId peer) { return !agreement.differing().contains(peer); });
  if (!listener_ || verdict.kind == Agreement::pending || verdict.kind == Agreement::agreed) return;
  const bool is_in_majority = verdict.kind == Agreement::other_differs;
  if (is_in_majority && !reported_.insert(verdict.node).second) return;
  listener_({verdict.batch, agreement.agreed_batch(),
             is_in_majority ? verdict.node : agreement.differing_peer(verdict.batch), is_in_majority});
}

/// Handles a state that differs from the majority's: writes a marker file, then stops executing and leading.
void DivergenceMonitor::fence(const AgreementVerdict& verdict) {
  const std::string known = context_.agreement.describe(verdict.batch);
  if (auto written =
          write_evidence(context_.disk, context_.directory, first_line({verdict.batch, verdict.majority}) + known);
      !written)
    return context_.state.fail_with(
        {written.error().code,
         fmt::format("this member diverged from the majority at batch {} and cannot write the marker file: {}",
                     verdict.batch, written.error().message)});
  log(LogLevel::error, "cluster",
      "this member diverged from the majority at batch {} (seq {}) and is fenced: it stores the log and votes, but "
      "does not execute (hashes in {}/{}); run 'replay bisect', fix the cause, stop this member, run "
      "'lockstep cluster unfence --data {}' "
      "and restart it:\n{}",
      verdict.batch, verdict.majority->seq, context_.directory, evidence_name, context_.directory, known);
  fenced_ = true;
  context_.engine.may_lead(false);
  transfer_.request();
}

void DivergenceMonitor::reopen_if_fenced() {
  if (!fenced_ || context_.state.has_ended()) return;
  const consensus::Status& status = context_.engine.status();
  const bool is_transferring = transfer_.is_requested() || status.transferring_to != 0;
  if (status.role == consensus::Role::leader && is_transferring) return;
  context_.state.request_reopening();
}

}  // namespace lockstep::cluster
