// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/replay_compare_command.hpp"

#include <fmt/format.h>

#include <nlohmann/json.hpp>

#include "base/decimal.hpp"
#include "journal/disk/posix_disk.hpp"
#include "replay/variation/build_diff.hpp"
#include "replay/variation/stream_replay.hpp"
#include "runtime/executor/crash_handler.hpp"
#include "tools/cli/history_output.hpp"
#include "tools/cli/output.hpp"
#include "tools/cli/progress.hpp"

namespace lockstep {
namespace {

constexpr std::size_t max_printed_results = 12;

/// Runs `compare` on the data directory `data` and shows a progress bar. If `json` is set, also prints the result or
/// the error as JSON.
template <class Report, class Options>
Result<Report> run_comparison(Result<Report> (*compare)(const DataDirectory&, const Options&),
                              const Application& application, const std::string& data, Options options, bool json) {
  constexpr std::uint64_t steps = 1000;
  Progress progress("comparing", "steps", steps);
  options.progress = [&](double fraction) { progress.update(static_cast<std::uint64_t>(fraction * steps)); };
  PosixDisk disk;
  const auto directory = DataDirectory::open(disk, data, application);
  Result<Report> result = directory ? compare(*directory, options) : std::unexpected(directory.error());
  progress.finish();
  if (json)
    print_json_line(result ? nlohmann::json(*result)
                           : nlohmann::json{{"verdict", "failed"}, {"error", result.error().message}});
  return result;
}

void print_invocation_heading(const InvocationDifference& found) {
  fmt::print("{} {} {}{}{}{}\n", found.id.text(), found.actor, found.handler, found.message.empty() ? "" : " ",
             found.message, found.seq != 0 ? fmt::format(", seq {}", found.seq) : "");
}

void print_invocation_difference(const InvocationDifference& found, std::string_view ours, std::string_view theirs) {
  using enum InvocationDifference::Ran;
  print_invocation_heading(found);
  if (found.ran != both) fmt::print("  runs only in: {}\n", found.ran == only_baseline ? ours : theirs);
  const std::size_t printed = std::min(found.results.size(), max_printed_results);
  const std::size_t width = std::max(ours.size(), theirs.size());
  for (const auto& [kind, name, baseline, other] : std::span(found.results).first(printed)) {
    const char* const absent = kind == "field" ? "(not changed)" : "(none)";
    fmt::print("  {}{}{}\n", kind, name.empty() ? "" : " ", name);
    fmt::print("    {:{}}  {}\n    {:{}}  {}\n", ours, width, baseline.value_or(absent), theirs, width,
               other.value_or(absent));
  }
  if (printed < found.results.size()) fmt::print("  and {} more; --json lists all\n", found.results.size() - printed);
}

std::string compared_range(const BaselineReplay& baseline) {
  return fmt::format("{} from seq {} to seq {}", pluralize(baseline.invocations, "invocation"), baseline.from.seq + 1,
                     baseline.to.seq);
}

void print_variation_details(const VariationResult& result) {
  const Variation& variation = result.variation;
  if (!result.reason.empty()) fmt::print("\n{}: {}\n", variation.name, result.reason);
  for (const InvocationDifference& finding : result.findings) {
    fmt::print("\n{}: ", variation.name);
    if (variation.name == "calls") {
      print_invocation_heading(finding);
      for (const DifferingResult& call : finding.results) fmt::print("  {}\n", call.other.value_or(""));
    } else {
      print_invocation_difference(finding, "baseline", variation.name);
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
    fmt::print("next: {} lint\n", shell_word(program_invocation_name));
  }
}

void print_build_diff(const BuildDiff& diff, const std::string& data) {
  for (const InvocationDifference& found : diff.listed) print_invocation_difference(found, "this build", "other build");
  if (diff.not_listed != 0) fmt::print("and {} more; raise --limit to list them\n", with_separators(diff.not_listed));
  if (diff.failure) return;
  fmt::print("compared {}: ", compared_range(diff.baseline));
  if (diff.is_equal()) return fmt::print("both builds give the same results\n");
  if (diff.invocations == 0)
    return fmt::print("all values are equal, but the hashes differ, so the builds cannot run in one cluster\n");
  fmt::print("{} with different results\n", with_separators(diff.invocations));
  for (const auto& [kind, count] : diff.counts) fmt::print("  {:7} {}\n", kind, pluralize(count, "difference"));
  if (!diff.listed.empty() && diff.listed.front().seq != 0)
    fmt::print("next: {}\n", next_command(fmt::format("replay trace {}", diff.listed.front().seq), data));
}

struct ReplayDiffCommand {
  std::string data;
  BuildDiffOptions options;
  bool json = false;

  [[nodiscard]] ExitCode run(const Application& application) const {
    const auto diff = run_comparison(diff_builds, application, data, options, json);
    if (!diff) return report(diff.error());
    if (!json) print_build_diff(*diff, data);
    if (diff->failure) return report(*diff->failure);
    report_verification(diff->baseline.end.verification, data);
    return diff->is_equal() ? ExitCode::success : ExitCode::different;
  }
};

}  // namespace

ExitCode matrix_command(const Application& application, const std::string& data, MatrixOptions options, bool json) {
  const auto matrix = run_comparison(verify_matrix, application, data, std::move(options), json);
  if (!matrix) return report(matrix.error());
  if (!json) print_matrix(*matrix, data);
  constexpr std::array codes{ExitCode::success, ExitCode::different, ExitCode::incomplete};
  return codes[static_cast<std::size_t>(matrix->verdict())];
}

void add_replay_diff(cli::Command group, const Application& application) {
  auto diff = std::make_shared<ReplayDiffCommand>();
  cli::Command command =
      group.add("diff", "List the replies and fields that differ when another build runs the journal",
                [diff, &application] { return diff->run(application); });
  command.text("--data", &diff->data, "Data directory").required();
  command.text("--with", &diff->options.other_build, "Executable of the other build").required();
  command.text("--from", &diff->options.from,
               "Start both builds at the last snapshot before this sequence number or time");
  command.text("--to", &diff->options.to, "Stop after the batch that contains this sequence number or time");
  command.flag("--replies", &diff->options.only_replies, "List only replies and traps");
  command.integer("--limit", &diff->options.limit, "Maximum number of invocations to list").show_default();
  command.json_flag(&diff->json);

  auto settings = std::make_shared<std::string>();
  const auto stream = [settings, &application] {
    install_crash_handler();
    const auto done = stream_replay(application, *settings);
    return done ? ExitCode::success : report(done.error());
  };
  group.hidden()
      .add("stream", "The child process of diff and verify --matrix", stream)
      .text("SETTINGS", settings.get(), "Provided by the parent process")
      .required();
}

}  // namespace lockstep
