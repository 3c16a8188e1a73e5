// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/history_flags.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstdio>
#include <memory>
#include <ranges>

#include "base/child_process.hpp"
#include "base/text.hpp"
#include "history/boundary_states.hpp"
#include "journal/format/hash_log.hpp"
#include "runtime/crash/crash_handler.hpp"
#include "tools/cli/output.hpp"
#include "tools/cli/progress.hpp"
#include "tools/console/command_process.hpp"

namespace lockstep {
namespace {

std::vector<std::string> split_digests(const std::string& text) {
  return text | std::views::split(',') | std::ranges::to<std::vector<std::string>>();
}

std::string problem_of_digests(const std::string& text) {
  for (const std::string& digest : split_digests(text))
    if (digest.size() != 64 || digest.find_first_not_of("0123456789abcdef") != std::string::npos)
      return fmt::format("'{}' is not a SHA-256 digest; give all 64 digits, as `sha256sum` prints them", digest);
  return "";
}

/// Returns the command that varies the replay of the first batches that differ.
std::string matrix_command_for(const Verification& verification, const History& history) {
  const DataDirectory& whole = history.directory();
  const auto equal = whole.after_batch(verification.equal_up_to_batch);

  // If another executable has compared the hashes, only the part that it has left out is known.
  for (const LeftOut& gap : verification.left_out)
    if (verification.compared == 0 && equal && gap.first_seq == equal->seq + 1)
      return history.command(fmt::format("verify --matrix --from {} --to {}", gap.first_seq, gap.last_seq));

  const auto next = read_hash_entries_from(whole.disk(), whole.path(), verification.equal_up_to_batch + 1, 1);
  if (!equal || !next || next->empty() || next->front().last_seq <= equal->seq)
    return history.command("verify --matrix");

  const std::uint64_t last_seq = std::min(next->front().last_seq, whole.last().seq);
  return history.command(
      fmt::format("verify --matrix --from {} --to {}", std::min(equal->seq + 1, last_seq), last_seq));
}

struct BoundaryCommand {
  const Application& application;
  HistoryFlags flags = {};
  std::string which = {};
  std::string to = {};
  std::string data = {};
  bool ignores_mismatch = false;

  [[nodiscard]] Result<void> run() const {
    if (flags.states.empty()) return fail(ErrorCode::usage, "--part-states is required");
    install_crash_handler();
    const auto history = LOCKSTEP_TRY(flags.open(data, {}, &application));
    const DataDirectory& whole = history->directory();
    if (!to.empty()) return save_state_at(whole, LOCKSTEP_TRY(whole.resolve(to)), application, flags.states);

    const Release release = LOCKSTEP_TRY(history->own_release());
    const auto save = which == "first" ? save_first_state : save_last_state;
    return save(whole, release, application, flags.states, proof_unless(ignores_mismatch));
  }
};

struct TimerOriginCommand {
  const Application& application;
  HistoryFlags flags = {};
  std::string data = {};
  Address actor = {};
  std::uint64_t timer = 0;

  [[nodiscard]] Result<void> run() const {
    const auto history = LOCKSTEP_TRY(flags.open(data, {}, &application));
    print_json_line(LOCKSTEP_TRY(report_timer_origin(*history, {actor, TimerId{timer}})));
    return {};
  }
};

}  // namespace

void HistoryFlags::add_to(cli::Command command) {
  command.text("--releases", &releases, "Directory with executables NAME-N, in place of those that the history knows");
  command.text("--trust", &trust, "Run the executables that came with the data, if they have these SHA-256 digests")
      .check(problem_of_digests);
  command.integer("--part", &part, "The release that a child process runs", 1, UINT32_MAX).hidden();
  command.text("--part-states", &states, "The temporary directory of a child process").hidden();
}

Result<std::unique_ptr<History>> HistoryFlags::open(const std::string& location, const BackupPart& wanted,
                                                    const Application* application) const {
  Progress progress("fetching", "bytes", 0);
  return History::open(location, wanted,
                       {.application = application,
                        .releases = releases,
                        .trusted = split_digests(trust),
                        .asks_for_consent = !console::is_command_process(),
                        .part = part,
                        .states = states},
                       [&](std::uint64_t bytes) { progress.update(bytes); });
}

Result<ExitCode> replay_releases(History& history, const RangeCommand& command) {
  install_crash_handler();
  const RangeResult result = LOCKSTEP_TRY(run_releases(history, command));
  if (command.json_schema != nullptr) print_json_line(result.json);
  note_breaks(history, result.breaks);

  if (!command.needs_results || result.results != 0U || result.code != ExitCode::success) return result.code;
  return report({ErrorCode::incomplete, "no handler runs in this range, so there is nothing to compare"});
}

Result<void> continue_in_executable_at(History& history, const Position& position, EarlierCommand old) {
  if (LOCKSTEP_TRY(history.runs_here(position))) return {};

  const Release& release = history.directory().release_at(position.batch);
  const ChosenExecutable* const chosen = LOCKSTEP_TRY(history.executables().choose(release));
  if (!console::is_command_process())
    fmt::print(stderr, "note: {} replays release {}\n", chosen->file.path(), release.genesis.release);
  note_breaks(history, LOCKSTEP_TRY(history.breaks_in(HistorySpan::at(position))));

  const std::vector<std::string> arguments = own_arguments();
  return std::unexpected(history.switch_to(
      position, old == EarlierCommand::has_releases ? arguments : without_option(arguments, "--releases")));
}

ExitCode conclude_with_json(const char* schema, const Result<ExitCode>& result) {
  if (!result && schema != nullptr)
    print_json_line({{"schema", schema},
                     {"verdict", result.error().code == ErrorCode::diverged ? "diverged" : "failed"},
                     {"error", result.error().message}});
  return conclude(result);
}

void note_breaks(const History& history, const std::vector<KnownBreak>& breaks) {
  constexpr std::size_t max_replies = 20;
  if (history.is_delegate() || breaks.empty()) return;
  std::fflush(stdout);

  for (const KnownBreak& known : breaks) {
    fmt::print(stderr, "note: {}\n", known.text());
    for (const auto& [seq, reply] : known.told | std::views::take(max_replies))
      fmt::print(stderr, "  seq {} was told {}\n", seq, reply);
    if (known.told.size() > max_replies)
      fmt::print(stderr, "  and {} more; --json lists them\n", known.told.size() - max_replies);
    if (known.told.empty()) fmt::print(stderr, "  this copy has no record of what they were told\n");
  }
}

ExitCode report_verification(const Verification& verification, const History& history) {
  note_breaks(history, verification.breaks);
  if (verification.verdict == Verification::Verdict::equal) return ExitCode::success;

  std::fflush(stdout);
  for (const LeftOut& gap : verification.left_out) fmt::print(stderr, "INCOMPLETE: {}\n", gap.text());
  if (verification.verdict == Verification::Verdict::incomplete) {
    if (!verification.left_out.empty()) return ExitCode::incomplete;
    const auto confirmed = history.directory().after_batch(verification.equal_up_to_batch);
    const bool has_confirmed = confirmed && confirmed->seq != 0;
    const std::string values = has_confirmed ? fmt::format("the values after seq {}", confirmed->seq) : "these values";
    fmt::print(stderr, "note: {} come from this replay and may differ from the values that the node had: {}\n", values,
               verification.reason);
    return ExitCode::success;
  }

  fmt::print(stderr,
             "DIVERGED: this replay does not show what the node computed: {}\n"
             "Use the build that wrote the journal. If this is that build, run: {}\n"
             "If two members of a cluster differ, `replay bisect` shows the values that each one computed.\n",
             verification.reason, matrix_command_for(verification, history));
  return ExitCode::different;
}

ExitCode report_withheld(const Verification& verification, const History& history, bool ignore_mismatch) {
  const ExitCode code = report_verification(verification, history);
  if (code != ExitCode::success && !ignore_mismatch && verification.compared != 0)
    fmt::print(stderr, "To see what this build computes after batch {}, add --ignore-mismatch.\n",
               verification.equal_up_to_batch);
  return code;
}

void add_boundary_commands(cli::Command replay, const Application& application) {
  auto boundary = std::make_shared<BoundaryCommand>(application);
  cli::Command command = replay.hidden().add("boundary", "Save the first or last state of a release",
                                             [boundary] { return conclude(boundary->run()); });
  command.choice("STATE", &boundary->which, "The state to save", {"first", "last"}).required();
  command.text("--data", &boundary->data, "Data directory").required();
  command.text("--to", &boundary->to, "Save the state at this journal position instead of the first or last state");
  command.flag("--ignore-mismatch", &boundary->ignores_mismatch, "Save the state even if it fails the hash check");
  boundary->flags.add_to(command);

  auto origin = std::make_shared<TimerOriginCommand>(application);
  command = replay.hidden().add("timer-origin", "Find what set a timer that a release left pending",
                                [origin] { return conclude(origin->run()); });
  command.integer("TYPE", &origin->actor.type, "The ID of the actor's type", 0, UINT32_MAX).required();
  command.integer("KEY", &origin->actor.key, "The actor's key, or its hash").required();
  command.integer("TIMER", &origin->timer, "The timer's ID").required();
  command.text(
      "--string-key", [origin](const std::string& key) { origin->actor.string_key = StringKey::of(key); },
      "The actor's string key");
  command.text("--data", &origin->data, "Data directory").required();
  origin->flags.add_to(command);
}

}  // namespace lockstep
