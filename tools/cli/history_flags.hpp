// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The options and the output that all commands on a History have in common.

#include <memory>
#include <string>

#include "history/history.hpp"
#include "history/release_runner.hpp"
#include "tools/cli/parser.hpp"

namespace lockstep {

struct HistoryFlags {
  std::string releases = {};
  std::string trust = {};  ///< Digests, separated by commas.
  std::uint32_t part = 0;
  std::string states = {};

  void add_to(cli::Command command);
  [[nodiscard]] bool names_executables() const { return !releases.empty() || !trust.empty(); }
  /// Calls History::open() with a progress bar.
  [[nodiscard]] Result<std::unique_ptr<History>> open(const std::string& location, const BackupPart& wanted,
                                                      const Application* application) const;
};

/// Calls run_releases(), and prints the merged result.
[[nodiscard]] Result<ExitCode> replay_releases(History& history, const RangeCommand& command);

/// Whether the command of version 0.6 has the option --releases.
enum class EarlierCommand : bool { lacks_releases, has_releases };

/// Returns only if this process can replay `position`. Otherwise continues the command in the executable that can.
[[nodiscard]] Result<void> continue_in_executable_at(History& history, const Position& position, EarlierCommand old);

/// Like conclude(). Unless `schema` is null, also prints an error as JSON.
ExitCode conclude_with_json(const char* schema, const Result<ExitCode>& result);

/// Says on stderr that the results lie in these breaks. A delegate says nothing, because its parent does.
void note_breaks(const History& history, const std::vector<KnownBreak>& breaks);

/// Says on stderr how far the results of a replay can be trusted. Returns ExitCode::different after a mismatch, and
/// ExitCode::incomplete if a part was left out for another reason.
ExitCode report_verification(const Verification& verification, const History& history);

/// Like report_verification(), for commands that omit the results after a hash mismatch. Also tells the user that
/// --ignore-mismatch shows those results.
ExitCode report_withheld(const Verification& verification, const History& history, bool ignore_mismatch);

/// Adds the internal commands `replay boundary` and `replay timer-origin` (history/boundary_states.hpp).
void add_boundary_commands(cli::Command replay, const Application& application);

}  // namespace lockstep
