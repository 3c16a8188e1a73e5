// SPDX-License-Identifier: Apache-2.0
// Log-only mode, for a member whose state diverged (fenced) or whose program crashes on a message (halted). The member
// stores and acknowledges entries and votes. It does not execute new batches, lead, take snapshots or prune segments.
#include "base/log.hpp"
#include "server/node_parts.hpp"

namespace lockstep {

/// Creates idle executors for a fenced member. The recorded hashes stay readable, but none are added.
Result<void> Node::Parts::open_fenced(const JournalPosition& end, const Execution::Options& options) {
  LOCKSTEP_TRY(Execution::require_capacity(application, genesis, options));
  execution = std::make_unique<Execution>(application, genesis, options);
  LOCKSTEP_TRY(open_hash_log(end.index));
  const auto recorded = LOCKSTEP_TRY(read_hash_log(reactors[0]->disk(), config.data));
  for (const HashEntry& entry : recorded.entries) checkpoints->remember(checkpoint_of(entry));
  replay_start.reset();
  log(LogLevel::error, "cluster",
      "{}: fenced: state diverged from the majority at batch {}. This member stores the log and votes but does not "
      "execute. Fix the cause, stop it, run `lockstep cluster unfence --data {}` and restart it",
      config.data, fence->batch, config.data);
  return {};
}

/// Handles a hash mismatch during replay: writes the divergence report, then repeats startup as a fenced member.
Result<void> Node::Parts::fence_after_mismatch(const JournalPosition& end, const Error& difference) {
  log(LogLevel::error, "cluster", "{}: {}", config.data, difference.message);
  auto left = cluster::write_evidence(reactors[0]->disk(), config.data,
                                      cluster::first_line(*fence) + difference.message + "\n");
  if (!left) return left;
  watchdog.reset();  // It reads the crash markers, which are about to be reopened.
  checkpoints.reset();
  hash_log.reset();
  execution.reset();
  return run_journal(end);
}

/// Creates a separate batch pool that starts after the commit index, regardless of how far execution got.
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
