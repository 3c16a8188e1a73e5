// SPDX-License-Identifier: Apache-2.0

/// `verify`, which checks the files of a data directory or a backup, and replays its journal.

#include <fmt/format.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <cstdio>
#include <memory>
#include <nlohmann/json.hpp>
#include <string>
#include <utility>
#include <vector>

#include "backup/backup.hpp"
#include "backup/fetch.hpp"
#include "base/clock.hpp"
#include "base/host_limits.hpp"
#include "base/text.hpp"
#include "journal/disk/posix_disk.hpp"
#include "replay/checks/full_replay.hpp"
#include "replay/checks/invariant_checker.hpp"
#include "replay/checks/matrix.hpp"
#include "replay/core/replayer.hpp"
#include "runtime/crash/crash_handler.hpp"
#include "tools/cli/commands.hpp"
#include "tools/cli/output.hpp"
#include "tools/cli/progress.hpp"
#include "tools/cli/release_options.hpp"
#include "tools/cli/replay_output.hpp"

namespace lockstep {
namespace {

void print_variation_details(const VariationResult& result) {
  const Variation& variation = result.variation;
  if (!result.reason.empty()) fmt::print("\n{}: {}\n", variation.name, result.reason);
  for (const InvocationDifference& finding : result.findings) {
    fmt::print("\n{}: ", variation.name);
    if (variation.name == "calls") {
      fmt::print("{}\n", finding.heading());
      for (const DifferingResult& call : finding.results) fmt::print("  {}\n", call.other.value_or(""));
    } else {
      fmt::print("{}\n", finding.text("baseline", variation.name));
      fmt::print("  look for {}\n", variation.likely_cause);
    }
  }
}

void print_matrix(const MatrixReport& matrix, const std::string& data) {
  constexpr std::array verdicts{"equal", "DIFFERS", "NOT COMPARED"};
  fmt::print("replayed {}\n", compared_range(matrix.baseline));
  const InvocationDifference* first = nullptr;
  for (const VariationResult& result : matrix.results) {
    std::string verdict = verdicts[static_cast<std::size_t>(result.verdict)];
    if (!result.findings.empty()) {
      const InvocationDifference& finding = result.findings.front();
      verdict = fmt::format("{} at {}", result.variation.name == "calls" ? "FOUND" : verdict, finding.id.text());
      if (first == nullptr || finding.id.batch < first->id.batch) first = &finding;
    } else if (!result.same_as.empty()) {
      verdict = fmt::format("differs as in {}", result.same_as);
    }
    fmt::print("  {:13} {:41} {}\n", result.variation.name, result.variation.change, verdict);
  }
  std::ranges::for_each(matrix.results, print_variation_details);
  if (first != nullptr) {
    fmt::print("\nnext: {}\n", next_command("replay gdb --at " + first->id.text(), data));
  } else if (matrix.verdict() == Verification::Verdict::incomplete) {
    fmt::print("\nINCOMPLETE: no difference was found, but a comparison did not run; use --skip NAME to omit it\n");
  } else {
    fmt::print("next: {} dev lint\n", shell_word(program_invocation_name));
  }
}

ExitCode matrix_command(const Application& application, const std::string& data, MatrixOptions options, bool json) {
  options.has_one_executor = application.has_transactions();
  options.has_hosted_objects = application.has_hosted_objects();
  const auto matrix = run_comparison(verify_matrix, application, data, std::move(options), json);
  if (!matrix) return report(matrix.error());
  if (!json) print_matrix(*matrix, data);
  constexpr std::array codes{ExitCode::success, ExitCode::different, ExitCode::incomplete};
  return codes[static_cast<std::size_t>(matrix->verdict())];
}

struct CheckCommand {
  const Application& application;
  std::string data = {};
  std::string from = "start";
  std::string to = "end";
  std::uint64_t every = 1;
  bool json = false;

  Result<HistoryCheck> check() {
    constexpr std::int64_t patience_ns = 30'000'000'000;
    if (!has_invariants(application))
      return fail(ErrorCode::usage,
                  "the actors declare no invariants; add `void invariants(lockstep::Invariants&) const` to one");
    LOCKSTEP_TRY(fetch_with_progress(data, {from, to}));
    PosixDisk disk;
    const auto directory = LOCKSTEP_TRY(DataDirectory::open(disk, data, application));
    HistoryCheckOptions options{LOCKSTEP_TRY(directory.resolve_before(from)), 0, every};
    const Position last = LOCKSTEP_TRY(directory.resolve(to));
    if (last.batch < options.from.batch) return fail(ErrorCode::usage, "--from must not be later than --to");
    options.last_batch = last.batch;
    Progress progress("checking", "messages", last.seq);
    std::int64_t advice_ns = every == 1 ? SystemClock{}.steady_ns() + patience_ns : INT64_MAX;
    options.on_progress = [&](std::uint64_t seq) {
      progress.update(seq);
      if (SystemClock{}.steady_ns() < advice_ns) return;
      advice_ns = INT64_MAX;
      progress.finish();
      fmt::print(stderr, "note: for a faster check that finds only lasting violations, add --every 10000\n");
    };
    install_crash_handler();
    return check_history(directory, application, options);
  }

  void print(const HistoryCheck& result) const {
    if (const auto& violation = result.violation) {
      const std::string culprit = result.is_at_start ? "already at " + result.from.text()
                                  : result.seq != 0  ? fmt::format("first by seq {}", result.seq)
                                                     : "first by a timer";
      fmt::print("{} is broken {}{}{}\n", violation->subject(), culprit, violation->detail.empty() ? "" : ": ",
                 violation->detail);
      if (!result.cause.empty()) print_message(result.cause);
      std::string next = fmt::format("state show --at {}", result.to.seq);
      if (result.seq != 0 || result.invocation.is_valid())
        next = "replay trace " + (result.seq != 0 ? std::to_string(result.seq) : result.invocation.text());
      return fmt::print("next: {}\n", next_command(next, data));
    }
    for (const InvariantCount& count : result.counts)
      fmt::print("invariant \"{}\" held in {}\n", count.name, pluralize(count.checks, "check"));
    fmt::print("{} from seq {} to seq {}{}\n",
               result.incomplete_reason.empty() ? "no invariant is broken"
                                                : "INCOMPLETE: " + result.incomplete_reason + "; found no violation",
               std::min(result.from.seq + 1, result.to.seq), result.to.seq,
               every == 1 ? "" : fmt::format(", checked after one handler in {}", with_separators(every)));
  }

  ExitCode run() {
    const auto result = check();
    if (json) print_json_line(json_summary("lockstep.check/1", result));
    if (!result) return report(result.error());
    if (!json) print(*result);
    if (!result->violation && !result->incomplete_reason.empty()) return ExitCode::incomplete;
    const ExitCode verified = report_verification(result->verification, data);
    return result->violation ? ExitCode::different : verified;
  }
};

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

/// Returns where a replay to `last` starts. No replay can cross a break, so the default is the snapshot after it.
Result<Position> first_position(const ReplayCommandOptions& options, const DataDirectory& directory,
                                const Position& last) {
  const bool skips_break =
      options.from.empty() && directory.last_break().exists() && directory.after_break().batch <= last.batch;
  if (skips_break) return directory.after_break();
  auto first = directory.resolve(options.from.empty() ? "start" : options.from);
  if (first && first->batch > last.batch) return fail(ErrorCode::usage, "--from must not be later than --to");
  return first;
}

void print_text(const ReplayCommandOptions& options, const DataDirectory& directory, const FullReplay& run,
                double seconds) {
  const HistoryBreak& last_break = directory.last_break();
  if (last_break.exists()) fmt::print("the history has a break: {}\n", last_break.text());
  if (last_break.exists() && options.from.empty() && run.from == directory.after_break())
    fmt::print(
        "starting from the first snapshot after the break, of batch {}; `--to {}` verifies the part before the break\n",
        with_separators(run.from.batch), last_break.equal_seq);
  else if (run.from.batch != directory.release().first_batch())
    fmt::print(
        "starting from the snapshot of batch {}{}\n", with_separators(run.from.batch),
        options.from.empty() && directory.releases().size() == 1 ? ": the journal no longer starts at batch 1" : "");
  fmt::print("replayed {}, {} on {}{} in {:.2f} s ({}), {}\n", pluralize(run.hashes.batch - run.from.batch, "batch"),
             pluralize(run.hashes.seq - run.from.seq, "message"),
             pluralize(options.replay.replayer.executors, "executor"),
             options.threads == "dedicated" && !options.replay.checked ? "" : " (one thread)", seconds,
             per_second_text(static_cast<double>(run.hashes.seq - run.from.seq) / std::max(seconds, 1e-9)),
             pluralize(run.traps, "trap"));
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
    fmt::print(
        "{}the replay matches {}{}\n", run.not_compared.empty() ? "OK: " : "",
        pluralize(verification.compared, "recorded checkpoint"),
        verification.not_recorded == 0 ? "" : fmt::format("; {} more were not recorded", verification.not_recorded));
  if (run.not_compared.empty() && verification.equal_up_to_batch < run.hashes.batch)
    fmt::print("note: the replayed batches after batch {} have no recorded hash, so their results are not verified\n",
               with_separators(verification.equal_up_to_batch));
  if (!run.not_compared.empty())
    fmt::print("INCOMPLETE: equal up to batch {}, later batches not compared: {}\n",
               with_separators(verification.equal_up_to_batch), run.not_compared);
  if (!options.to.empty())
    fmt::print(
        "next: {}\n",
        next_command("state show --at " + shell_word(options.to) + releases_argument(options.releases), options.data));
}

void print_json(const ReplayCommandOptions& options, const DataDirectory& directory, const FullReplay& run,
                double seconds) {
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
  if (directory.last_break().exists()) out["last_break"] = directory.last_break();
  if (!run.not_compared.empty()) out["reason"] = run.not_compared;
  print_json_line(out);
}

void print_json_failure(const ReplayCommandOptions& options, const Error& error, const CheckedFindings& finding) {
  nlohmann::json out{{"schema", "lockstep.replay/1"},
                     {"data", options.data},
                     {"verdict", error.code == ErrorCode::diverged ? "diverged" : "failed"},
                     {"error", error.message}};
  if (finding.call) out["forbidden_call"] = *finding.call;
  if (const auto& hosted = finding.hosted)
    out["hosted_object"] = {{"actor", hosted->actor}, {"seq", hosted->seq}, {"what", hosted->what}};
  if (const auto& write = finding.write)
    out["untracked_write"] = {
        {"actor", write->actor}, {"message", write->message}, {"seq", write->seq}, {"field", write->field}};
  if (finding.write && finding.write->store) out["untracked_write"]["store"] = finding.write->store->text();
  print_json_line(out);
}

/// Chooses the number of executors for a replay. Executors wait for each other in every batch, so using several is
/// faster only for a long journal with large batches.
std::uint32_t default_replay_executors(const ReplayCommandOptions& options, const Position& last) {
  const bool needs_one =
      options.replay.checked || options.jobs > 1 || options.threads == "shared" || !options.replay.log_file.empty();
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
    executors = application.has_transactions() ? 1 : default_replay_executors(options, last);
  FullReplayOptions settings = options.replay;
  if (!options.from.empty() || directory.last_break().exists())
    settings.from_batch = LOCKSTEP_TRY(first_position(options, directory, last)).completed_batch();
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
  if (const std::uint64_t wanted = std::max(settings.from_batch, directory.first().batch); run.from.batch > wanted)
    return fail(
        ErrorCode::incomplete,
        fmt::format("{}: cannot verify batches {} to {}, because no usable snapshot precedes them; copy one from "
                    "a backup, or verify only the later batches with --from {}",
                    options.data, wanted + 1, run.from.batch, run.from.seq));
  options.json ? print_json(options, directory, run, seconds) : print_text(options, directory, run, seconds);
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

/// The executable of an earlier release may have lockstep 0.5, which knows only `replay verify`.
std::vector<std::string> arguments_for_any_version(const ReplayCommandOptions& options) {
  std::vector<std::string> arguments{"replay", "verify", "--data=" + options.data, "--threads=" + options.threads};
  const auto add = [&](const char* flag, const std::string& value) {
    if (!value.empty()) arguments.push_back(fmt::format("{}={}", flag, value));
  };
  const auto number = [](std::uint32_t value) { return value == 0 ? "" : std::to_string(value); };

  add("--from", options.from);
  add("--to", options.to);
  add("--executors", number(options.replay.replayer.executors));
  add("--jobs", number(options.jobs));
  add("--log", options.replay.log_file);
  add("--releases", options.releases.releases);
  if (options.replay.checked) arguments.emplace_back("--checked");
  if (options.json) arguments.emplace_back("--json");
  return arguments;
}

ExitCode replay_command(const Application& application, ReplayCommandOptions options) {
  if (const auto fetched = fetch_with_progress(options.data, BackupPart::of("", options.from, options.to)); !fetched)
    return report(fetched.error());
  if (options.use_matrix) return verify_with_matrix(application, options);
  if (!options.matrix.other_build.empty() || !options.matrix.skipped.empty())
    return report({ErrorCode::usage, "--with and --skip require --matrix"});
  const auto batches = [&](const DataDirectory& directory) -> Result<ReleaseReplay::Batches> {
    const Position last = LOCKSTEP_TRY(directory.resolve(options.to.empty() ? "end" : options.to));
    const Position first = LOCKSTEP_TRY(first_position(options, directory, last));
    return ReleaseReplay::Batches{first.batch, last.batch};
  };
  const ReleaseReplay across{.data = options.data,
                             .batches = batches,
                             .json_schema = options.json ? "lockstep.replay/1" : nullptr,
                             .repeats_migrations = true,
                             .arguments = arguments_for_any_version(options)};
  if (const auto done = replay_releases(application, options.releases, across)) return *done;
  CheckedFindings finding;
  const auto code = replay_and_print(application, options, finding);
  if (!code && options.json) print_json_failure(options, code.error(), finding);
  return code ? *code : report(code.error());
}

struct VerifyOptions : ReplayCommandOptions {
  bool only_files = false;
  bool only_replay = false;
  bool checks_invariants = false;
  std::uint64_t every = 1;

  [[nodiscard]] bool has_range() const { return !from.empty() || !to.empty(); }
  [[nodiscard]] bool has_replay_options() const {
    return use_matrix || replay.checked || !replay.log_file.empty() || replay.replayer.executors != 0 || jobs != 0 ||
           threads != ReplayCommandOptions{}.threads || !matrix.other_build.empty() || !matrix.skipped.empty();
  }
};

Result<ExitCode> verify_invariants(const Application* application, const VerifyOptions& options) {
  if (application == nullptr) return fail_without_actor_code("verify --invariants");
  if (options.only_replay || options.has_replay_options() || !options.releases.releases.empty())
    return fail(ErrorCode::usage, "--invariants takes only --from, --to and --every; remove the other options");

  CheckCommand check{.application = *application, .data = options.data, .every = options.every, .json = options.json};
  if (!options.from.empty()) check.from = options.from;
  if (!options.to.empty()) check.to = options.to;
  return check.run();
}

/// Checks the files, and then replays them if there is a journal and actor code.
Result<ExitCode> verify_everything(const Application* application, const VerifyOptions& options) {
  if (Backup::is_at(options.data)) {
    const BackupChecks checks = options.only_files ? BackupChecks::files : BackupChecks::files_and_replay;
    return verify_backup(application, options.data, checks, options.releases.releases, options.json);
  }

  const bool has_journal = !options.only_files && !options.data.ends_with(".snp");
  const bool replays = has_journal && application != nullptr;
  const ExitCode files =
      LOCKSTEP_TRY(verify_files(options.data, options.json, replays ? CleanReport::omit : CleanReport::print));
  if (!has_journal) return files;
  if (replays && files == ExitCode::success) return replay_command(*application, options);

  if (std::fflush(stdout) != 0) return std::unexpected(stdout_error(errno));
  fmt::print(stderr, "note: {}\n",
             replays ? "nothing was replayed; to replay what is intact, add --replay"
                     : "only the files were checked; to replay them too, use your application's executable");
  return files;
}

Result<ExitCode> verify_command(const Application* application, const VerifyOptions& options) {
  const bool selects_replay = options.only_replay || options.has_range() || options.has_replay_options();
  if (options.only_files && (selects_replay || options.checks_invariants))
    return fail(ErrorCode::usage, "--files replays nothing; remove the options of a replay");
  if (options.checks_invariants) return verify_invariants(application, options);
  if (options.every != 1) return fail(ErrorCode::usage, "--every requires --invariants");
  if (!selects_replay) return verify_everything(application, options);

  if (application == nullptr) return fail_without_actor_code("verify --replay");
  return replay_command(*application, options);
}

}  // namespace

void add_verify(cli::Command parent, const Application* application) {
  auto options = std::make_shared<VerifyOptions>();
  options->replay.replayer.executors = 0;
  cli::Command command =
      parent.add("verify", "Check the files of a node or a backup, and replay them against the recorded hashes",
                 [options, application] { return conclude(verify_command(application, *options)); });
  command.text("PATH,--data", &options->data, "Data directory, backup or snapshot file (*.snp)").required();
  command.flag("--files", &options->only_files,
               "Only check the checksums, the hash chain, the records and the snapshots");
  command.flag("--replay", &options->only_replay, "Only replay; each option from --from to --checked implies this");
  command.text("--from", &options->from, "Start at the newest snapshot up to this sequence number, timestamp or `end`");
  command.text("--to", &options->to, "Stop after the batch that contains this sequence number or timestamp");
  command.integer("--executors", &options->replay.replayer.executors,
                  "Number of executors (default: up to 4 for a long journal); does not affect the result", 1, 64);
  command.choice("--threads", &options->threads,
                 "Use up to one thread per core (dedicated) or a single thread (shared)", {"dedicated", "shared"});
  command.integer("--jobs", &options->jobs, "Number of journal ranges, or --matrix replays, to verify in parallel", 1,
                  256);
  command.flag("--matrix", &options->use_matrix, "Replay under varied conditions, and name the handlers that differ");
  command.text("--with", &options->matrix.other_build, "With --matrix: also compare with this executable");
  command.list("--skip", &options->matrix.skipped, "With --matrix: names of the replays to omit").comma_separated();
  command.text("--log", &options->replay.log_file, "Append cx.log() output to this file");
  command.flag("--checked", &options->replay.checked,
               "Detect untracked writes and forbidden calls, such as a clock read");
  command.flag("--invariants", &options->checks_invariants, "Find the first request that breaks an invariant");
  command.integer("--every", &options->every,
                  "With --invariants: check only after every Nth handler, then trace a violation back to its request",
                  1);
  add_release_options(command, options->releases);
  command.json_flag(&options->json);
}

}  // namespace lockstep
