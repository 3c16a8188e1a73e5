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
#include "replay/debugger/state_report.hpp"
#include "runtime/crash/crash_handler.hpp"
#include "tools/cli/commands.hpp"
#include "tools/cli/history_flags.hpp"
#include "tools/cli/output.hpp"
#include "tools/cli/progress.hpp"
#include "tools/cli/replay_output.hpp"

namespace lockstep {
namespace {

constexpr const char* matrix_schema = "lockstep.matrix/1";
constexpr const char* replay_schema = "lockstep.replay/1";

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

void print_matrix(const MatrixReport& matrix, const History& history) {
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
    fmt::print("\nnext: {}\n", history.command("replay gdb --at " + first->id.text()));
  } else if (!matrix.baseline.end.verification.left_out.empty()) {
    return;
  } else if (matrix.verdict() == Verification::Verdict::incomplete) {
    fmt::print("\nINCOMPLETE: no difference was found, but a comparison did not run; use --skip NAME to omit it\n");
  } else if (!history.runs_carried_executable()) {
    fmt::print("next: {} dev lint\n", shell_word(program_invocation_name));
  }
}

Result<ExitCode> matrix_command(History& history, MatrixOptions options, bool json) {
  if (history.needs_runner())
    return replay_releases(history, {.span = LOCKSTEP_TRY(checked_span(history.directory(), options.from, options.to)),
                                     .json_schema = json ? matrix_schema : nullptr,
                                     .is_check = true,
                                     .needs_results = true,
                                     .has_part_flags = false});

  options.has_one_executor = history.application()->has_transactions();
  options.has_hosted_objects = history.application()->has_hosted_objects();
  const auto matrix = LOCKSTEP_TRY(run_comparison(verify_matrix, history, std::move(options)));
  if (!matrix) return print_nothing_compared(json);

  const Verification& verification = matrix->baseline.end.verification;
  json ? print_json_line(*matrix) : print_matrix(*matrix, history);
  note_breaks(history, verification.breaks);
  for (const LeftOut& gap : verification.left_out) fmt::print(stderr, "INCOMPLETE: {}\n", gap.text());
  return exit_code_of_check(matrix->verdict());
}

struct CheckCommand {
  History& history;
  std::string from = "start";
  std::string to = "end";
  std::uint64_t every = 1;
  bool json = false;

  static constexpr const char* schema = "lockstep.check/1";

  Result<HistoryCheck> check() {
    constexpr std::int64_t patience_ns = 30'000'000'000;
    const Application& application = *history.application();
    if (!has_invariants(application))
      return fail(ErrorCode::usage,
                  "the actors declare no invariants; add `void invariants(lockstep::Invariants&) const` to one");

    const auto part = LOCKSTEP_TRY(history.own_part());
    const auto [after, last] = LOCKSTEP_TRY(resolve_range(part, from, to));
    HistoryCheckOptions options{after, last.batch, every};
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
    std::optional<HistoryCheck> whole;
    const auto run = [&](const DataDirectory& view, const Position& start) -> Result<Verification> {
      options.from = start;
      HistoryCheck next = LOCKSTEP_TRY(check_history(view, application, options));

      // The node never had the states that follow a break which the replay does not reproduce.
      const Verification& compared = next.verification;
      if (compared.verdict == Verification::Verdict::diverged &&
          LOCKSTEP_TRY(history.break_after(compared.equal_up_to_batch)))
        next = {.from = next.from, .to = next.to, .verification = compared};

      whole ? whole->extend(next) : static_cast<void>(whole.emplace(next));
      return next.verification;
    };
    const Verification verification = LOCKSTEP_TRY(history.replay(part, after, last, run));
    whole->verification = verification;
    if (!whole->verification.left_out.empty() && whole->incomplete_reason.empty())
      whole->incomplete_reason = whole->verification.left_out.front().text();
    return *whole;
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
      return fmt::print("next: {}\n", history.command(next));
    }
    for (const InvariantCount& count : result.counts)
      fmt::print("invariant \"{}\" held in {}\n", count.name, pluralize(count.checks, "check"));
    fmt::print("{} from seq {} to seq {}{}\n",
               result.incomplete_reason.empty() ? "no invariant is broken"
                                                : "INCOMPLETE: " + result.incomplete_reason + "; found no violation",
               std::min(result.from.seq + 1, result.to.seq), result.to.seq,
               every == 1 ? "" : fmt::format(", checked after one handler in {}", with_separators(every)));
  }

  Result<ExitCode> run() {
    if (history.needs_runner()) {
      const auto [after, last] = LOCKSTEP_TRY(resolve_range(history.directory(), from, to));
      return replay_releases(history, {.span = HistorySpan::between(after, last),
                                       .json_schema = json ? schema : nullptr,
                                       .is_check = true,
                                       .has_part_flags = false});
    }

    const auto result = check();
    if (json) print_json_line(json_summary(schema, result));
    if (!result) return report(result.error());
    if (!json) print(*result);
    const ExitCode verified = report_verification(result->verification, history);
    if (!result->violation && !result->incomplete_reason.empty()) return ExitCode::incomplete;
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
  HistoryFlags flags;
  bool json = false;
};

/// What `verify` has found in one release.
struct VerifiedRelease {
  std::optional<FullReplay> run = {};  ///< The replay that reached the end of the range without a mismatch.
  double seconds = 0;                  ///< Of `run`.
  Verification verification = {};
  std::vector<Error> mismatches = {};  ///< Those that no break explains.
  nlohmann::json differences = nlohmann::json::array();

  [[nodiscard]] bool is_complete() const { return verification.verdict == Verification::Verdict::equal; }
};

void print_run(const ReplayCommandOptions& options, const DataDirectory& directory, const VerifiedRelease& verified) {
  const FullReplay& run = *verified.run;
  const double seconds = verified.seconds;
  const bool is_resumed = !verified.verification.left_out.empty();
  if (run.from.batch != directory.release().first_batch())
    fmt::print("starting from the snapshot of batch {}{}\n", with_separators(run.from.batch),
               options.from.empty() && directory.releases().size() == 1 && !is_resumed
                   ? ": the journal no longer starts at batch 1"
                   : "");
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
        "{}the replay matches {}{}\n", verified.is_complete() ? "OK: " : "",
        pluralize(verification.compared, "recorded checkpoint"),
        verification.not_recorded == 0 ? "" : fmt::format("; {} more were not recorded", verification.not_recorded));
  if (run.not_compared.empty() && verification.equal_up_to_batch < run.hashes.batch)
    fmt::print("note: the replayed batches after batch {} have no recorded hash, so their results are not verified\n",
               with_separators(verification.equal_up_to_batch));
  if (!run.not_compared.empty())
    fmt::print("INCOMPLETE: equal up to batch {}, later batches not compared: {}\n",
               with_separators(verification.equal_up_to_batch), run.not_compared);
}

void print_text(const ReplayCommandOptions& options, const History& history, const DataDirectory& directory,
                const VerifiedRelease& verified) {
  for (const Error& mismatch : verified.mismatches) report(mismatch);
  for (const nlohmann::json& each : verified.differences) fmt::print("{}\n", recorded_difference_text(each));
  if (verified.run) print_run(options, directory, verified);

  const Verification& verification = verified.verification;
  for (const LeftOut& gap : verification.left_out)
    fmt::print("{}: {}\n", verified.mismatches.empty() ? "INCOMPLETE" : "DIVERGED", gap.text());
  if (!verified.run) return;

  if (!verification.left_out.empty())
    fmt::print(
        "to verify only the later part: {}\n",
        history.command(fmt::format("verify --from {}", std::min(verified.run->from.seq + 1, directory.last().seq))));
  else if (!options.to.empty())
    fmt::print("next: {}\n", history.command("state show --at " + shell_word(options.to)));
}

void print_json(const ReplayCommandOptions& options, const DataDirectory& directory, const VerifiedRelease& verified) {
  nlohmann::json out = verified.verification;
  out.update({{"schema", replay_schema}, {"data", options.data}});
  if (directory.last_break().exists()) out["last_break"] = directory.last_break();
  if (!verified.mismatches.empty()) out["error"] = verified.mismatches.front().message;
  if (!verified.differences.empty()) out["differences"] = verified.differences;
  for (const Error& mismatch : verified.mismatches) report(mismatch);
  if (!verified.run) return print_json_line(out);

  const FullReplay& run = *verified.run;
  const Verification& verification = run.verification;
  out.update({{"executors", options.replay.replayer.executors},
              {"from_batch", run.from.batch},
              {"batches", run.hashes.batch},
              {"seq", run.hashes.seq},
              {"root", run.hashes.root.hex()},
              {"effects", run.hashes.effects.hex()},
              {"chain", run.hashes.chain.hex()},
              {"checkpoints", verification.compared + verification.not_recorded},
              {"compared", verification.compared},
              {"not_recorded", verification.not_recorded},
              {"handlers", run.handlers},
              {"traps", run.traps},
              {"checked", options.replay.checked},
              {"parts", run.parts},
              {"seconds", verified.seconds}});
  print_json_line(out);
}

void print_json_failure(const ReplayCommandOptions& options, const Error& error, const CheckedFindings& finding) {
  nlohmann::json out{{"schema", replay_schema},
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

/// Hashes name no value. So this replays from `equal_batch` to the next snapshot, and compares the two states.
Result<void> add_differences(History& history, DataDirectory part, std::uint64_t equal_batch,
                             nlohmann::json& differences) {
  constexpr std::uint64_t max_listed = 5;
  const std::optional<Position> next = LOCKSTEP_TRY(history.snapshot_after(part, equal_batch));
  if (!next) return {};

  const StateAccess access{part.disk(), history.application()};
  const Position equal = LOCKSTEP_TRY(history.directory().after_batch(equal_batch));
  const auto recorded = LOCKSTEP_TRY(open_state(access, part.path() + "/" + snapshot_name(next->batch), ""));
  const auto replayed = LOCKSTEP_TRY(replay_state(access, history.directory(), equal, *next));
  const StateDiff diff = LOCKSTEP_TRY(diff_states(*recorded, *replayed, "", {.limit = max_listed}));

  for (const auto& [path, left, right] : diff.entries)
    differences.push_back({{"seq", next->seq},
                           {"path", path},
                           {"recorded", left ? abbreviated(left->text) : "missing"},
                           {"replayed", right ? abbreviated(right->text) : "missing"}});
  return {};
}

/// Replays from the last snapshot up to `after`, and adds the outcome to `verified`.
Result<Verification> verify_stretch(History& history, const DataDirectory& part, const Position& after,
                                    FullReplayOptions settings, std::uint32_t jobs, CheckedFindings& finding,
                                    VerifiedRelease& verified) {
  const std::int64_t started_ns = SystemClock{}.steady_ns();
  settings.from_batch = after.completed_batch();
  const auto run = replay_in_parallel(part, *history.application(), settings, jobs, finding);
  if (run && run->from.batch > settings.from_batch)
    return fail(
        ErrorCode::incomplete,
        fmt::format("{}: cannot verify batches {} to {}, because no usable snapshot precedes them; copy one from "
                    "a backup, or verify only the later batches with --from {}",
                    part.path(), settings.from_batch + 1, run->from.batch, run->from.seq));
  if (run) {
    verified.run = *run;
    verified.seconds = static_cast<double>(SystemClock{}.steady_ns() - started_ns) / 1e9;
    const auto verdict = run->not_compared.empty() ? Verification::Verdict::equal : Verification::Verdict::incomplete;
    return Verification{
        .verdict = verdict, .equal_up_to_batch = run->verification.equal_up_to_batch, .reason = run->not_compared};
  }

  const bool is_mismatch =
      run.error().code == ErrorCode::diverged && !finding.write && !finding.call && !finding.hosted;
  if (!is_mismatch) return std::unexpected(run.error());
  if (!LOCKSTEP_TRY(history.break_after(finding.equal_up_to_batch))) {
    verified.mismatches.push_back(run.error());
    if (const auto named = add_differences(history, part, finding.equal_up_to_batch, verified.differences); !named)
      fmt::print(stderr, "note: cannot name the values that differ: {}\n", named.error().message);
  }
  return Verification{.verdict = Verification::Verdict::diverged,
                      .equal_up_to_batch = finding.equal_up_to_batch,
                      .reason = run.error().message};
}

Result<ExitCode> replay_and_print(History& history, ReplayCommandOptions options, CheckedFindings& finding) {
  const auto directory = LOCKSTEP_TRY(history.own_part());
  const Position first = LOCKSTEP_TRY(directory.resolve(options.from.empty() ? "start" : options.from));
  const Position last = LOCKSTEP_TRY(directory.resolve(options.to.empty() ? "end" : options.to));
  if (first.batch > last.batch) return fail(ErrorCode::usage, "--from must not be later than --to");
  if (directory.corruption())
    fmt::print(stderr, "note: the journal is corrupt after the replayed range: {}\n", directory.corruption()->message);

  Progress progress("replaying", "messages", last.seq);
  if (std::uint32_t& executors = options.replay.replayer.executors; executors == 0)
    executors = history.application()->has_transactions() ? 1 : default_replay_executors(options, last);
  FullReplayOptions settings = options.replay;
  if (!options.to.empty()) settings.last_batch = last.batch;
  settings.replayer.own_threads = options.threads == "dedicated";
  settings.replayer.scan_for_skips = options.to.empty();
  settings.replayer.on_progress = [&](std::uint64_t seq) { progress.update(seq); };

  install_crash_handler();
  if (settings.checked && !CallTraps::why_unavailable().empty())
    fmt::print(stderr, "note: only known library functions are checked, not direct system calls, because {}\n",
               CallTraps::why_unavailable());
  VerifiedRelease verified;
  const auto run = [&](const DataDirectory& part, const Position& after) {
    return verify_stretch(history, part, after, settings, std::max(options.jobs, 1U), finding, verified);
  };
  verified.verification = LOCKSTEP_TRY(history.replay(directory, first, last, run));
  progress.finish();

  if (options.to.empty()) LOCKSTEP_TRY(directory.require_durable_batches());
  options.json ? print_json(options, directory, verified) : print_text(options, history, directory, verified);
  note_breaks(history, verified.verification.breaks);
  return exit_code_of_check(verified.verification.verdict);
}

Result<ExitCode> verify_with_matrix(const Application* application, const ReplayCommandOptions& options) {
  if (options.replay.checked || !options.replay.log_file.empty() || options.replay.replayer.executors > 1)
    return fail(ErrorCode::usage, "--matrix chooses its own settings; remove --checked, --executors and --log");
  MatrixOptions matrix = options.matrix;
  if (!options.from.empty()) matrix.from = options.from;
  if (!options.to.empty()) matrix.to = options.to;
  if (options.jobs != 0) matrix.jobs = options.jobs;

  const auto history =
      LOCKSTEP_TRY(options.flags.open(options.data, BackupPart::of("", options.from, options.to), application));
  return matrix_command(*history, matrix, options.json);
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
  add("--releases", options.flags.releases);
  if (options.replay.checked) arguments.emplace_back("--checked");
  if (options.json) arguments.emplace_back("--json");
  return arguments;
}

Result<ExitCode> verify_by_replay(const Application* application, const ReplayCommandOptions& options,
                                  CheckedFindings& finding) {
  const auto history =
      LOCKSTEP_TRY(options.flags.open(options.data, BackupPart::of("", options.from, options.to), application));
  if (!history->needs_runner()) return replay_and_print(*history, options, finding);

  const auto span = checked_span(history->directory(), options.from.empty() ? "start" : options.from,
                                 options.to.empty() ? "end" : options.to);
  return replay_releases(*history, {.span = LOCKSTEP_TRY(span),
                                    .json_schema = options.json ? replay_schema : nullptr,
                                    .is_check = true,
                                    .repeats_migrations = true,
                                    .arguments = [&](const Release&) { return arguments_for_any_version(options); }});
}

ExitCode replay_command(const Application* application, const ReplayCommandOptions& options) {
  if (options.use_matrix)
    return conclude_with_json(options.json ? matrix_schema : nullptr, verify_with_matrix(application, options));
  if (!options.matrix.other_build.empty() || !options.matrix.skipped.empty())
    return report({ErrorCode::usage, "--with and --skip require --matrix"});

  CheckedFindings finding;
  const auto code = verify_by_replay(application, options, finding);
  if (!code && options.json) print_json_failure(options, code.error(), finding);
  return conclude(code);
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
  if (options.only_replay || options.has_replay_options())
    return fail(ErrorCode::usage, "--invariants takes only --from, --to and --every; remove the other options");

  const auto history = options.flags.open(options.data, BackupPart::of("", options.from, options.to), application);
  const char* const json_schema = options.json ? CheckCommand::schema : nullptr;
  if (!history) return conclude_with_json(json_schema, std::unexpected(history.error()));

  CheckCommand check{.history = **history, .every = options.every, .json = options.json};
  if (!options.from.empty()) check.from = options.from;
  if (!options.to.empty()) check.to = options.to;
  return conclude_with_json(json_schema, check.run());
}

/// Checks the files, and then replays them if there is a journal and actor code.
Result<ExitCode> verify_everything(const Application* application, const VerifyOptions& options) {
  const bool can_replay = application != nullptr || options.flags.names_executables();
  if (Backup::is_at(options.data)) {
    const BackupChecks checks = options.only_files ? BackupChecks::files : BackupChecks::files_and_replay;
    return verify_backup(can_replay, options.data, checks, options.flags, options.json);
  }

  const bool has_journal = !options.only_files && !options.data.ends_with(".snp");
  const bool replays = has_journal && can_replay;
  const ExitCode files =
      LOCKSTEP_TRY(verify_files(options.data, options.json, replays ? CleanReport::omit : CleanReport::print));
  if (!has_journal) return files;
  if (replays && files == ExitCode::success) return replay_command(application, options);

  if (std::fflush(stdout) != 0) return std::unexpected(stdout_error(errno));
  fmt::print(
      stderr, "note: {}\n",
      replays ? "nothing was replayed; to replay what is intact, add --replay"
              : "only the files were checked; to replay them too, add --replay, or use your application's executable");
  return files;
}

Result<ExitCode> verify_command(const Application* application, const VerifyOptions& options) {
  const bool selects_replay = options.only_replay || options.has_range() || options.has_replay_options();
  if (options.only_files && (selects_replay || options.checks_invariants))
    return fail(ErrorCode::usage, "--files replays nothing; remove the options of a replay");
  if (options.checks_invariants) return verify_invariants(application, options);
  if (options.every != 1) return fail(ErrorCode::usage, "--every requires --invariants");
  if (!selects_replay) return verify_everything(application, options);
  return replay_command(application, options);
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
  options->flags.add_to(command);
  command.json_flag(&options->json);
}

}  // namespace lockstep
