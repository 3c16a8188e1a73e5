// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The output that `replay` and `verify` have in common.

#include <fmt/format.h>

#include <cstdint>
#include <nlohmann/json.hpp>
#include <optional>
#include <string>
#include <string_view>

#include "base/error.hpp"
#include "base/text.hpp"
#include "replay/checks/comparison.hpp"
#include "replay/core/data_directory.hpp"
#include "tools/cli/history_flags.hpp"
#include "tools/cli/output.hpp"
#include "tools/cli/progress.hpp"

namespace lockstep {

/// Prints the start of a message's text as an indented line.
inline void print_message(std::string_view text) {
  const std::string start = fmt::format("{:.500}", text);
  fmt::print("  {}{}\n", start, start.size() < text.size() ? " [...]" : "");
}

/// Builds the argument for JsonStream::finish(): the schema name, and a command's summary or error.
template <class Summary>
nlohmann::json json_summary(const char* schema, const Result<Summary>& summary) {
  nlohmann::json members = summary ? nlohmann::json(*summary) : nlohmann::json{{"error", summary.error().message}};
  members["schema"] = schema;
  return members;
}

/// Returns the span of a check, which starts at the last snapshot before `from`.
inline Result<HistorySpan> checked_span(const DataDirectory& directory, const std::string& from,
                                        const std::string& to) {
  const Position first = LOCKSTEP_TRY(directory.resolve(from));
  const Position last = LOCKSTEP_TRY(directory.resolve(to));
  if (first.batch > last.batch) return fail(ErrorCode::usage, "--from must not be later than --to");
  return HistorySpan::between(first, last);
}

/// Runs `compare` on the release of this process, and shows a progress bar. A delegate returns nullopt if no handler
/// runs in its release. For any other process, that is an error.
template <class Report, class Options>
Result<std::optional<Report>> run_comparison(Result<Report> (*compare)(const DataDirectory&, const Options&),
                                             History& history, Options options) {
  constexpr std::uint64_t steps = 1000;
  Progress progress("comparing", "steps", steps);
  options.progress = [&](double fraction) { progress.update(static_cast<std::uint64_t>(fraction * steps)); };
  const DataDirectory part = LOCKSTEP_TRY(history.own_part());
  Report result = LOCKSTEP_TRY(compare(part, options));

  BaselineReplay& baseline = result.baseline;
  report_result_count(history, baseline.invocations);
  if (baseline.invocations == 0 && history.is_delegate()) return std::nullopt;
  if (baseline.invocations == 0)
    return fail(ErrorCode::incomplete, fmt::format("{}: no handler runs up to batch {}, so there is nothing to compare",
                                                   part.path(), baseline.to.batch));

  LOCKSTEP_TRY(
      history.annotate_single_replay(baseline.end.verification, HistorySpan::between(baseline.from, baseline.to)));
  return result;
}

inline ExitCode print_nothing_compared(bool json) {
  fmt::print("{}\n", json ? "{}" : "no handler runs in this release");
  return ExitCode::success;
}

inline ExitCode exit_code_of_check(Verification::Verdict verdict) {
  if (verdict == Verification::Verdict::diverged) return ExitCode::different;
  return verdict == Verification::Verdict::equal ? ExitCode::success : ExitCode::incomplete;
}

/// Describes an element of "differences" in the JSON of `verify`.
inline std::string recorded_difference_text(const nlohmann::json& difference) {
  return fmt::format("at seq {}, {} is {} in the node's snapshot, but {} in the replay",
                     difference.value("seq", std::uint64_t{0}), difference.value("path", ""),
                     difference.value("recorded", ""), difference.value("replayed", ""));
}

inline std::string compared_range(const BaselineReplay& baseline) {
  return fmt::format("{} from seq {} to seq {}", pluralize(baseline.invocations, "invocation"), baseline.from.seq + 1,
                     baseline.to.seq);
}

}  // namespace lockstep
