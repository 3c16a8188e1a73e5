// SPDX-License-Identifier: Apache-2.0
// Replicator: divergence handling and log-only operation.
#include <fmt/format.h>

#include <utility>

#include "base/log.hpp"
#include "runtime/cluster/divergence/marker_files.hpp"
#include "runtime/cluster/replicator.hpp"

namespace lockstep::cluster {

void Replicator::handle_verdict(const AgreementVerdict& verdict) {
  if (fenced_) return;
  switch (verdict.kind) {
    case Agreement::pending:
    case Agreement::agreed:
      return;
    case Agreement::other_differs:
      log(LogLevel::error, "cluster",
          "node {} diverged from the majority at batch {}; see its log for recovery steps:\n{}", verdict.node,
          verdict.batch, parts_.agreement.describe(verdict.batch));
      return;
    case Agreement::self_differs:
      return fence(verdict);
    case Agreement::undecided:
      break;
  }
  const std::string known = parts_.agreement.describe(verdict.batch);
  if (auto left = write_evidence(parts_.disk, parts_.directory, first_line_undecided(verdict.batch) + known); !left)
    log(LogLevel::error, "cluster", "{}", left.error().message);
  fail_with(
      {ErrorCode::diverged, fmt::format("no majority of members agreed on the state at batch {} (hashes in {}/{}); "
                                        "compare their directories with 'lockstep hash compare', fix the cause, then "
                                        "run 'lockstep cluster unfence --data {}' on each member and restart it:\n{}",
                                        verdict.batch, parts_.directory, evidence_name, parts_.directory, known)});
}

/// Fences this member. Persists the marker file first, so that the fence survives a crash.
void Replicator::fence(const AgreementVerdict& verdict) {
  const std::string known = parts_.agreement.describe(verdict.batch);
  if (auto left = write_evidence(parts_.disk, parts_.directory, first_line({verdict.batch, verdict.majority}) + known);
      !left)
    return fail_with(
        {left.error().code,
         fmt::format("this member diverged from the majority at batch {} and cannot write the marker file: {}",
                     verdict.batch, left.error().message)});
  log(LogLevel::error, "cluster",
      "this member diverged from the majority at batch {} (seq {}) and is fenced: it stores the log and votes, but "
      "does not execute (hashes in {}/{}); fix the cause, stop this member, run 'lockstep cluster unfence --data {}' "
      "and restart it:\n{}",
      verdict.batch, verdict.majority->seq, parts_.directory, evidence_name, parts_.directory, known);
  fenced_ = true;
  parts_.engine.may_lead(false);
  transfer_leadership();
}

/// Requests a reopen of a fenced member once any leadership transfer has ended. The open batch is dropped.
void Replicator::end_fenced() {
  if (!fenced_ || has_ended()) return;
  const consensus::Status& status = parts_.engine.status();
  const bool is_transferring = transfer_requested_.load(std::memory_order_relaxed) || status.transferring_to != 0;
  if (status.role == consensus::Role::leader && is_transferring) return;
  wants_reopening_.store(true, std::memory_order_release);
  parts_.leadership.stamping.store(false, std::memory_order_relaxed);
}

/// Compacts the engine's in-memory log on a log-only member by reporting a placeholder snapshot. The member never
/// leads, so it never sends that snapshot. The journal keeps every entry, and a leader resends no entry older than its
/// pool.
int Replicator::compact_engine_log() {
  const consensus::Index remembered = consensus::Index{4} * parts_.pool.slabs();
  const consensus::Index applied = parts_.engine.status().applied_index;
  if (applied < compacted_index_ + remembered) return 0;
  auto mark = parts_.engine.mark(applied);
  if (!mark) return 0;  // Not durable yet.
  compacted_index_ = applied;
  accept(parts_.engine.snapshot_taken(now_ms_, {std::move(*mark), {}}, remembered, update_));
  return 1 + run_actions();
}

}  // namespace lockstep::cluster
