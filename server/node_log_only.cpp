// SPDX-License-Identifier: Apache-2.0
// What a Node does that is a cluster's member and may not execute, or not all: since its state was found to be wrong
// (fenced), or since a message crashes its program (halted). Its log goes on: it stores, acknowledges and votes. What
// is committed passes by; the engine may not lead; no snapshot is taken, and no segment goes.
#include "base/log.hpp"
#include "server/node_parts.hpp"

namespace lockstep {

/// Executors without a history, whom nobody gives any. The roots that were recorded are shown as they are, and not
/// added to.
Result<void> Node::Parts::stand_still(const JournalPosition& end, const Execution::Options& options) {
  LOCKSTEP_TRY(Execution::require_capacity(application, genesis, options));
  execution = std::make_unique<Execution>(application, genesis, options);
  LOCKSTEP_TRY(open_hash_log(end.index));
  const auto recorded = LOCKSTEP_TRY(read_hash_log(reactors[0]->disk(), config.data));
  for (const HashEntry& entry : recorded.entries) checkpoints->remember(checkpoint_of(entry));
  replay_start.reset();
  log(LogLevel::error, "cluster",
      "{}: fenced: its state was not the majority's at batch {}. This member stores and votes, and executes nothing. "
      "Find and mend the cause, stop it, run 'lockstep cluster unfence --data {}', and serve it again",
      config.data, fence->batch, config.data);
  return {};
}

/// Executed again, its history came to another state than was recorded: this program or this machine is not to be
/// trusted with it. Evidence first.
Result<void> Node::Parts::fence_itself(const JournalPosition& end, const Error& difference) {
  log(LogLevel::error, "cluster", "{}: {}", config.data, difference.message);
  auto left = cluster::leave_evidence(reactors[0]->disk(), config.data,
                                      cluster::first_line(*fence) + difference.message + "\n");
  if (!left) return left;
  watchdog.reset();  // it looks at the breadcrumbs, which are opened anew
  checkpoints.reset();
  hash_log.reset();
  execution.reset();
  return run_journal(end);
}

/// Behind what is known to be committed, however far execution is behind that.
Result<void> Node::Parts::begin_log_only() {
  const auto reader =
      LOCKSTEP_TRY(JournalReader::open(reactors[0]->disk(), config.data, member->stored().commit_index + 1));
  const JournalPosition& committed = reader.position();
  log_only = std::make_unique<LogOnly>(committed, BatchPool::Options{.slabs = config.batch_slabs,
                                                                     .max_batch_bytes = config.max_batch_bytes,
                                                                     .executors = 1,
                                                                     .last_index = committed.index});
  return {};
}

}  // namespace lockstep
