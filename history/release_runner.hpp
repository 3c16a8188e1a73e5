// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Runs a command over a range that several releases have written. For each release, that release's executable runs
/// the same command line, limited to its own batches. A release that cannot be replayed is reported, and the later ones
/// still run. Blocking; not thread-safe.

#include <functional>
#include <nlohmann/json.hpp>
#include <string>
#include <vector>

#include "base/exit_code.hpp"
#include "history/history.hpp"

namespace lockstep {

struct RangeCommand {
  HistorySpan span;
  const char* json_schema = nullptr;  ///< Null for text.
  bool is_check = false;              ///< Its JSON has a "verdict" of its own, not only one in "verification".
  bool repeats_migrations = false;    ///< Repeats each migration, even if a snapshot holds its result.
  bool needs_every_release = false;   ///< Each release continues the work of the previous one.
  bool needs_results = false;         ///< A range without results proves nothing; see replay_releases().
  StateProof proof = StateProof::required;
  bool has_part_flags = true;  ///< The command of version 0.6 takes History::part_flags() and --releases.
  /// If not 0, the releases run from the newest back, until they have reported this many results. Each gets the rest as
  /// --last.
  std::uint64_t newest = 0;
  /// Optional. Omits a release if it returns an error for its manifest.
  std::function<Result<void>(const Manifest&)> applies_to = {};
  /// Optional. Returns the arguments for a release. The default is those of this process.
  std::function<std::vector<std::string>(const Release&)> arguments = {};
};

struct RangeResult {
  ExitCode code = ExitCode::success;
  nlohmann::json json;  ///< The merged output of the releases, if RangeCommand::json_schema is set.
  std::vector<KnownBreak> breaks = {};
  std::optional<std::uint64_t> results = {};  ///< The sum of report_result_count(), if all releases have called it.
};

/// Prints the text output, with a heading for each release. Prints notes to stderr.
[[nodiscard]] Result<RangeResult> run_releases(History& history, const RangeCommand& command);

/// In a delegate, tells run_releases() how many results this release has. Otherwise does nothing.
void report_result_count(History& history, std::uint64_t count);

}  // namespace lockstep
