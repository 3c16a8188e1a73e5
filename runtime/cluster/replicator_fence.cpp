// SPDX-License-Identifier: Apache-2.0
// What a Replicator does when members' states differ, and how it goes on where nothing is executed.
#include <fmt/format.h>

#include <utility>

#include "base/log.hpp"
#include "runtime/cluster/divergence/evidence.hpp"
#include "runtime/cluster/replicator.hpp"

namespace lockstep::cluster {

void Replicator::judge(const AgreementVerdict& verdict) {
  if (fenced_) return;
  switch (verdict.kind) {
    case Agreement::pending:
    case Agreement::agreed:
      return;
    case Agreement::other_differs:
      log(LogLevel::error, "cluster",
          "node {} has come to another state than the majority at batch {}; its own log says how to mend it:\n{}",
          verdict.node, verdict.batch, parts_.agreement.describe(verdict.batch));
      return;
    case Agreement::self_differs:
      return fence(verdict);
    case Agreement::nobody_knows:
      break;
  }
  const std::string known = parts_.agreement.describe(verdict.batch);
  if (auto left = leave_evidence(parts_.disk, parts_.directory, first_line_undecided(verdict.batch) + known); !left)
    log(LogLevel::error, "cluster", "{}", left.error().message);
  fail_with(
      {ErrorCode::diverged,
       fmt::format("no majority of members has come to one state at batch {}, and nobody goes on: {}/{} has what "
                   "each came to. Compare the members' directories by 'lockstep hash compare', find and mend what "
                   "made them differ, then run 'lockstep cluster unfence --data {}' on each member and serve it:\n{}",
                   verdict.batch, parts_.directory, evidence_name, parts_.directory, known)});
}

/// Evidence first. Once it is durable this member executes nothing more, whatever ends it now.
void Replicator::fence(const AgreementVerdict& verdict) {
  const std::string known = parts_.agreement.describe(verdict.batch);
  if (auto left = leave_evidence(parts_.disk, parts_.directory, first_line({verdict.batch, verdict.majority}) + known);
      !left)
    return fail_with({left.error().code, fmt::format("this member has come to another state than the majority at batch "
                                                     "{}, and cannot leave that in its directory: {}",
                                                     verdict.batch, left.error().message)});
  log(LogLevel::error, "cluster",
      "this member has come to another state than the majority at batch {} (seq {}). It is fenced: it goes on storing "
      "and voting, and executes nothing. {}/{} has what each came to; find and mend the cause, stop this member, run "
      "'lockstep cluster unfence --data {}', and serve it again:\n{}",
      verdict.batch, verdict.majority->seq, parts_.directory, evidence_name, parts_.directory, known);
  fenced_ = true;
  parts_.engine.may_lead(false);
  transfer_leadership();
}

/// One that leads goes on until it has handed over, or cannot. What it was stamping is dropped.
void Replicator::end_fenced() {
  if (!fenced_ || has_ended()) return;
  const consensus::Status& status = parts_.engine.status();
  const bool hands_over = hand_over_.load(std::memory_order_relaxed) || status.transferring_to != 0;
  if (status.role == consensus::Role::leader && hands_over) return;
  wants_reopening_.store(true, std::memory_order_release);
  parts_.leadership.stamping.store(false, std::memory_order_relaxed);
}

/// Who may not lead is asked for no old entries, and takes no snapshots behind which they could go: so the engine is
/// told of one that nobody is ever given. The journal keeps all of them. A leader sends none again that is further
/// behind than it has slabs.
int Replicator::forget_entries() {
  const consensus::Index remembered = consensus::Index{4} * parts_.pool.slabs();
  const consensus::Index applied = parts_.engine.status().applied_index;
  if (applied < forgotten_ + remembered) return 0;
  auto mark = parts_.engine.mark(applied);
  if (!mark) return 0;  // not durable yet
  forgotten_ = applied;
  accept(parts_.engine.snapshot_taken(now_ms_, {std::move(*mark), {}}, remembered, update_));
  return 1 + run_actions();
}

}  // namespace lockstep::cluster
