// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/replay_command.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <memory>
#include <nlohmann/json.hpp>

#include "base/clock.hpp"
#include "base/decimal.hpp"
#include "base/host_limits.hpp"
#include "journal/disk/posix_disk.hpp"
#include "replay/history/parallel_replay.hpp"
#include "runtime/executor/crash_handler.hpp"
#include "tools/cli/bisect_command.hpp"
#include "tools/cli/blame_command.hpp"
#include "tools/cli/gdb_command.hpp"
#include "tools/cli/history_output.hpp"
#include "tools/cli/output.hpp"
#include "tools/cli/progress.hpp"
#include "tools/cli/release_replay.hpp"
#include "tools/cli/replay_compare_command.hpp"
#include "tools/cli/trace_command.hpp"

namespace lockstep {
namespace {

struct ReplayCommandOptions {
  std::string data;
  std::string from;
  std::string to;
  std::string threads = "dedicated";
  FullReplayOptions replay;
  std::uint32_t jobs = 0;  ///< Number of replays to run in parallel; 0 selects the default.
  bool use_matrix = false;
  MatrixOptions matrix;
  ReleaseOptions releases;
  bool json = false;
};

void print_text(const ReplayCommandOptions& options, const DataDirectory& directory, const FullReplay& run,
                double seconds) {
  if (run.from.batch != directory.release().first_batch())
    fmt::print(
        "starting from the snapshot of batch {}{}\n", with_separators(run.from.batch),
        options.from.empty() && directory.releases().size() == 1 ? ": the journal no longer starts at batch 1" : "");
  fmt::print(
      "replayed {}, {} on {}{} in {:.2f} s ({:.2f} M/s), {}\n", pluralize(run.hashes.batch - run.from.batch, "batch"),
      pluralize(run.hashes.seq - run.from.seq, "message"), pluralize(options.replay.replayer.executors, "executor"),
      options.threads == "dedicated" && !options.replay.checked ? "" : " (one thread)", seconds,
      static_cast<double>(run.hashes.seq - run.from.seq) / std::max(seconds, 1e-9) / 1e6, pluralize(run.traps, "trap"));
  fmt::print("root {}  effects {}  chain {}  at batch {}\n", run.hashes.root.short_hex(),
             run.hashes.effects.short_hex(), run.hashes.chain.short_hex(), run.hashes.batch);
  if (run.parts > 1)
    fmt::print("replayed {} journal ranges in {} jobs; the snapshots between the ranges match\n", run.parts,
               std::min(run.parts, options.jobs));
  if (run.parts < options.jobs)
    fmt::print("note: too few usable snapshots to split the journal among all jobs; raise [snapshots] keep\n");
  if (options.replay.checked) fmt::print("checked mode found no untracked writes or forbidden calls\n");
  if (directory.tail()) fmt::print("note: {}\n", describe(*directory.tail()));
  const Verification& verification = run.verification;
  if (verification.compared != 0)
    fmt::print("{} of {} checkpoints were recorded; their root, effects and chain hashes match\n",
               verification.compared, verification.compared + verification.not_recorded);
  if (run.not_compared.empty() && verification.equal_up_to_batch < run.hashes.batch)
    fmt::print("note: the replayed batches after batch {} have no recorded hash, so their results are not verified\n",
               with_separators(verification.equal_up_to_batch));
  if (!run.not_compared.empty())
    fmt::print("INCOMPLETE: equal up to batch {}, later batches not compared: {}\n",
               with_separators(verification.equal_up_to_batch), run.not_compared);
  if (!options.to.empty())
    fmt::print("next: {}\n",
               next_command("state show --at " + shell_word(options.to) + options.releases.argument(), options.data));
}

void print_json(const ReplayCommandOptions& options, const FullReplay& run, double seconds) {
  const Verification& verification = run.verification;
  nlohmann::json out{{"schema", "lockstep.replay/1"},
                     {"data", options.data},
                     {"executors", options.replay.replayer.executors},
                     {"from_batch", run.from.batch},
                     {"batches", run.hashes.batch},
                     {"seq", run.hashes.seq},
                     {"root", run.hashes.root.hex()},
                     {"effects", run.hashes.effects.hex()},
                     {"chain", run.hashes.chain.hex()},
                     {"checkpoints", verification.compared + verification.not_recorded},
                     {"compared", verification.compared},
                     {"not_recorded", verification.not_recorded},
                     {"equal_up_to_batch", verification.equal_up_to_batch},
                     {"handlers", run.handlers},
                     {"traps", run.traps},
                     {"checked", options.replay.checked},
                     {"parts", run.parts},
                     {"verdict", run.not_compared.empty() ? "equal" : "incomplete"},
                     {"seconds", seconds}};
  if (!run.not_compared.empty()) out["reason"] = run.not_compared;
  print_json_line(out);
}

void print_json_failure(const ReplayCommandOptions& options, const Error& error, const CheckedFindings& finding) {
  nlohmann::json out{{"schema", "lockstep.replay/1"},
                     {"data", options.data},
                     {"verdict", error.code == ErrorCode::diverged ? "diverged" : "failed"},
                     {"error", error.message}};
  if (finding.call) out["forbidden_call"] = *finding.call;
  if (const auto& write = finding.write)
    out["untracked_write"] = {
        {"actor", write->actor}, {"message", write->message}, {"seq", write->seq}, {"field", write->field}};
  print_json_line(out);
}

/// Chooses the number of executors for a replay. Executors wait for each other in every batch, so using several is
/// faster only for a long journal with large batches.
std::uint32_t default_replay_executors(const ReplayCommandOptions& options, const Position& last) {
  const bool needs_one =
      options.replay.checked || options.jobs > 1 || options.threads == "one" || !options.replay.log_file.empty();
  if (needs_one || last.seq < 500'000) return 1;
  return static_cast<std::uint32_t>(
      std::clamp<std::uint64_t>(last.seq / last.batch / 48, 1, std::min(host_limits().cores, 4U)));
}

Result<ExitCode> replay_and_print(const Application& application, ReplayCommandOptions options,
                                  CheckedFindings& finding) {
  const std::int64_t started_ns = SystemClock{}.steady_ns();
  PosixDisk disk;
  const auto directory = LOCKSTEP_TRY(options.releases.open(disk, options.data));
  const Position last = LOCKSTEP_TRY(directory.resolve(options.to.empty() ? "end" : options.to));
  if (directory.corruption())
    fmt::print(stderr, "note: the journal is corrupt after the replayed range: {}\n", directory.corruption()->message);
  Progress progress("replaying", "messages", last.seq);
  if (std::uint32_t& executors = options.replay.replayer.executors; executors == 0)
    executors = default_replay_executors(options, last);
  FullReplayOptions settings = options.replay;
  if (!options.from.empty()) {
    const Position first = LOCKSTEP_TRY(directory.resolve(options.from));
    if (first.batch > last.batch) return fail(ErrorCode::usage, "--from must not be later than --to");
    settings.from_batch = first.completed_batch();
  }
  if (!options.to.empty()) settings.last_batch = last.batch;
  settings.replayer.own_threads = options.threads == "dedicated";
  settings.replayer.scan_for_skips = options.to.empty();
  settings.replayer.on_progress = [&](std::uint64_t seq) { progress.update(seq); };
  install_crash_handler();
  if (settings.checked && !CallTraps::why_unavailable().empty())
    fmt::print(stderr, "note: only known library functions are checked, not direct system calls, because {}\n",
               CallTraps::why_unavailable());
  const FullReplay run =
      LOCKSTEP_TRY(replay_in_parallel(directory, application, settings, std::max(options.jobs, 1U), finding));
  progress.finish();
  const double seconds = static_cast<double>(SystemClock{}.steady_ns() - started_ns) / 1e9;
  if (options.to.empty()) LOCKSTEP_TRY(directory.require_durable_batches());
  options.json ? print_json(options, run, seconds) : print_text(options, directory, run, seconds);
  return run.not_compared.empty() ? ExitCode::success : ExitCode::incomplete;
}

ExitCode verify_with_matrix(const Application& application, const ReplayCommandOptions& options) {
  if (options.replay.checked || !options.replay.log_file.empty() || options.replay.replayer.executors > 1)
    return report({ErrorCode::usage, "--matrix chooses its own settings; remove --checked, --executors and --log"});
  if (!options.releases.releases.empty())
    return report({ErrorCode::usage, "--matrix covers one release; remove --releases and run it with each executable"});
  MatrixOptions matrix = options.matrix;
  if (!options.from.empty()) matrix.from = options.from;
  if (!options.to.empty()) matrix.to = options.to;
  if (options.jobs != 0) matrix.jobs = options.jobs;
  return matrix_command(application, options.data, matrix, options.json);
}

ExitCode replay_command(const Application& application, const ReplayCommandOptions& options) {
  if (options.use_matrix) return verify_with_matrix(application, options);
  if (!options.matrix.other_build.empty() || !options.matrix.skipped.empty())
    return report({ErrorCode::usage, "--with and --skip require --matrix"});
  const auto batches = [&](const DataDirectory& directory) -> Result<ReleaseReplay::Batches> {
    const Position first = LOCKSTEP_TRY(directory.resolve(options.from.empty() ? "start" : options.from));
    const Position last = LOCKSTEP_TRY(directory.resolve(options.to.empty() ? "end" : options.to));
    if (first.batch > last.batch) return fail(ErrorCode::usage, "--from must not be later than --to");
    return ReleaseReplay::Batches{first.batch, last.batch};
  };
  const ReleaseReplay across{options.data, batches, options.json ? "lockstep.replay/1" : nullptr, true};
  if (const auto done = replay_releases(application, options.releases, across)) return *done;
  CheckedFindings finding;
  const auto code = replay_and_print(application, options, finding);
  if (!code && options.json) print_json_failure(options, code.error(), finding);
  return code ? *code : report(code.error());
}

void add_replay_verify(cli::Command group, const Application& application) {
  auto options = std::make_shared<ReplayCommandOptions>();
  cli::Command command =
      group.add("verify", "Replay the journal, print the final hashes and compare with the recorded ones",
                [options, &application] { return replay_command(application, *options); });
  options->replay.replayer.executors = 0;
  command.text("--data", &options->data, "Data directory").required();
  command.text("--from", &options->from, "Start at the newest snapshot up to this sequence number, timestamp or `end`");
  command.text("--to", &options->to, "Stop after the batch that contains this sequence number or timestamp");
  command.integer("--executors", &options->replay.replayer.executors,
                  "Number of executors (default: up to 4 for a long journal); does not affect the result", 1, 64);
  command.choice("--threads", &options->threads, "Use up to one thread per core (dedicated) or a single thread (one)",
                 {"dedicated", "one"});
  command.integer("--jobs", &options->jobs, "Number of journal ranges, or --matrix replays, to verify in parallel", 1,
                  256);
  command.flag("--matrix", &options->use_matrix, "Replay under varied conditions, and name the handlers that differ");
  command.text("--with", &options->matrix.other_build, "With --matrix: also compare with this executable");
  command.list("--skip", &options->matrix.skipped, "With --matrix: names of the replays to omit").comma_separated();
  command.text("--log", &options->replay.log_file, "Append cx.log() output to this file");
  command.flag("--checked", &options->replay.checked,
               "Detect untracked writes and forbidden calls, such as a clock read");
  options->releases.add_to(command);
  command.json_flag(&options->json);
}

}  // namespace

void add_replay(cli::Command parent, const Application& application) {
  cli::Command group = parent.add("replay", "Replay a journal offline");
  add_replay_verify(group, application);
  add_trace(group, application);
  add_blame(group, application);
  add_replay_diff(group, application);
  add_bisect(group, application);
  add_replay_gdb(group, application);
  add_replay_boundary(group, application);
}

}  // namespace lockstep
