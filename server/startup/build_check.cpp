// SPDX-License-Identifier: Apache-2.0
#include "server/startup/build_check.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <bit>

#include "base/log.hpp"
#include "journal/repair/skips.hpp"
#include "replay/core/recorded_roots.hpp"
#include "runtime/cluster/transport/build_id.hpp"
#include "server/startup/release_switch.hpp"

namespace lockstep {
namespace {

/// Returns the readable entries of the hash log up to batch `last_index`.
Result<HashLogContent> hashes_up_to(Disk& disk, const std::string& directory, std::uint64_t last_index) {
  if (!LOCKSTEP_TRY(has_hash_log(disk, directory))) return HashLogContent{};
  auto content = read_hash_log(disk, directory);
  if (!content && content.error().code == ErrorCode::incomplete) return HashLogContent{};
  if (content) std::erase_if(content->entries, [&](const HashEntry& entry) { return entry.index > last_index; });
  return content;
}

Result<std::unique_ptr<Execution>> trial_execution(const NodeEnvironment& env, const Genesis& genesis,
                                                   const ReplayStart& original) {
  ReplayStart start;
  start.position = original.position;
  if (original.snapshot)
    start.snapshot.emplace(LOCKSTEP_TRY(SnapshotReader::open(env.disk(), original.snapshot->path())));
  auto skips = LOCKSTEP_TRY(read_skips(env.disk(), env.config.data));
  return start.execution(env.application, genesis,
                         {.executors = env.layout.executors(),
                          .slabs = env.config.batch_slabs,
                          .max_batch_bytes = env.config.max_batch_bytes,
                          .skips = std::move(skips.all)});
}

struct TrialResult {
  std::uint64_t verified_index = 0;       ///< Last batch whose hashes were compared.
  std::uint64_t unverified_handlers = 0;  ///< Handler calls after that batch, which no hash covers.
};

/// Replays the journal with this build and compares the state with the hash log. If `tail_index` is not 0, continues up
/// to that batch and counts the handlers that run.
Result<TrialResult> trial_replay(const NodeEnvironment& env, const Genesis& genesis,
                                 const StateMachine::ReplayPlan& plan, std::uint64_t tail_index) {
  auto hashes = LOCKSTEP_TRY(hashes_up_to(env.disk(), env.config.data, plan.journal_end.index));
  ReplaySettings settings;
  settings.own_threads = !env.config.is_simulated;
  settings.from = plan.start.position;
  settings.last_index = hashes.entries.empty() ? 0 : hashes.entries.back().index;
  if (std::max(settings.last_index, tail_index) <= settings.from.index) return TrialResult{settings.from.index};
  RecordedRoots recorded(std::move(hashes));
  if (plan.start.snapshot) LOCKSTEP_TRY(recorded.begin_at(checkpoint_of(plan.start.snapshot->header())));
  settings.on_checkpoint = [&](const Checkpoint& checkpoint) { return recorded.compare(checkpoint); };
  if (plan.progress) settings.on_progress = [&](std::uint64_t seq) { return plan.progress(seq, plan.journal_end.seq); };

  const auto execution = LOCKSTEP_TRY(trial_execution(env, genesis, plan.start));
  auto reader = LOCKSTEP_TRY(JournalReader::open(env.disk(), env.config.data, settings.from.index + 1));
  const ReplayResult run = LOCKSTEP_TRY(replay_journal(reader, *execution, env.clock, settings));
  if (run.end.index != 0) LOCKSTEP_TRY(recorded.compare_end(run.final_state));
  if (tail_index == 0 || run.activation) return TrialResult{run.end.index};
  settings.from = run.end;
  settings.last_index = tail_index;
  const ReplayResult tail = LOCKSTEP_TRY(replay_journal(reader, *execution, env.clock, settings));
  return TrialResult{run.end.index, tail.handlers - run.handlers};
}

Result<void> check_new_build(const NodeEnvironment& env, const Genesis& genesis, const StateMachine::ReplayPlan& plan,
                             const LastBuild& last) {
  const NodeConfig& config = env.config;
  const std::string own = cluster::own_build().text();
  const std::string previous = std::bit_cast<cluster::BuildId>(last.id).text();
  std::uint64_t tail_index = plan.journal_end.index;
  if (config.cluster_upgrade) tail_index = std::min(tail_index, plan.commit_index);
  if (last.halted != 0 || config.trusted_build == own) tail_index = 0;

  log(LogLevel::info, "node", "{}: checking that this build ({}) reproduces the results of build {}", config.data, own,
      previous);
  const auto trial = trial_replay(env, genesis, plan, tail_index);
  if (!trial && trial.error().code != ErrorCode::diverged) return std::unexpected(trial.error());
  if (!trial && env.is_member() && config.trusted_build == own) {
    log(LogLevel::warning, "node", "{}: starting the trusted build although its results differ: {}", config.data,
        trial.error().message);
    // Startup replays the journal again after this trial. If a hash differs then too, this member stops executing
    // batches until `cluster unfence` is run.
    return {};
  }
  if (!trial)
    return fail(ErrorCode::diverged,
                fmt::format("{0}: this build computes different results than build {1}, which last ran the journal: "
                            "{2}. {3}",
                            config.data, previous, trial.error().message, upgrade_advice(config)));
  if (trial->unverified_handlers != 0)
    return fail(
        ErrorCode::incompatible,
        fmt::format("{0}: cannot verify this build: build {1} recorded no hashes for batches {2} to {3}, because {4}. "
                    "Start build {1}, stop it with SIGTERM once it is idle or halted, and start this build again. If "
                    "build {1} is lost, pass `--trust-build {5}`; results that clients have seen may then change",
                    config.data, previous, trial->verified_index + 1, plan.journal_end.index,
                    env.is_member() ? "it crashed or had not yet applied them" : "it did not shut down cleanly", own));
  if (trial->verified_index < plan.journal_end.index && tail_index == 0)
    log(LogLevel::warning, "node", "{}: executing batches {} to {} without verification, because {}", config.data,
        trial->verified_index + 1, plan.journal_end.index,
        last.halted != 0 ? "the previous build halted before them" : "this build is trusted");
  return {};
}

/// Clears the crash counts, so that a new build runs the handler call that kept crashing the previous build.
Result<void> forget_crashes(Disk& disk, const std::string& directory) {
  const auto recorded = LOCKSTEP_TRY(CrashMarkers::inspect(disk, directory));
  if (!recorded.poison()) return {};
  auto markers = LOCKSTEP_TRY(CrashMarkers::open(disk, directory));
  markers.forget();
  log(LogLevel::info, "node", "{}: cleared the crash counts of the previous build", directory);
  return {};
}

}  // namespace

Result<void> admit_build(const NodeEnvironment& env, const Genesis& genesis, const StateMachine::ReplayPlan& plan,
                         HardStateFile& hard_state) {
  HardState next = hard_state.value();
  const auto own = std::bit_cast<LastBuild::Id>(cluster::own_build());
  // A fenced member (one whose state has diverged) executes nothing, so its build needs no check.
  if (next.last_build.id == own || plan.fence) return {};
  if (next.last_build.id != LastBuild::Id{}) {
    LOCKSTEP_TRY(check_new_build(env, genesis, plan, next.last_build));
    LOCKSTEP_TRY(forget_crashes(env.disk(), env.config.data));
    next.last_build.start_index = plan.start.position.index;
  }
  next.last_build.id = own;
  return hard_state.store(next);
}

Result<void> record_halt(StateMachine& state, HardStateFile& hard_state) {
  const bool halted = state.halted_before().has_value();
  if (halted) LOCKSTEP_TRY(state.record_final_hashes(state.replay_end().index));
  HardState next = hard_state.value();
  if (halted == (next.last_build.halted != 0)) return {};
  next.last_build.halted = halted ? 1 : 0;
  return hard_state.store(next);
}

}  // namespace lockstep
