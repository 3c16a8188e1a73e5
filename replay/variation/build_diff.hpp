// SPDX-License-Identifier: Apache-2.0
#pragma once

/// `replay diff`: lists the results that differ when another build of the application runs the same journal.

#include <map>

#include "replay/variation/comparison.hpp"

namespace lockstep {

struct BuildDiffOptions {
  std::string other_build = {};
  std::string from = "start";  ///< `from` and `to` are the journal range to replay; see settings_for_range().
  std::string to = "end";
  bool only_replies = false;  ///< Lists only replies and traps. The counts still include all results.
  std::uint64_t limit = 20;   ///< Maximum number of listed invocations.
  ComparisonProgress progress = {};
};

struct BuildDiff {
  BaselineReplay baseline = {};
  std::vector<InvocationDifference> listed = {};
  std::uint64_t not_listed = 0;                      ///< Differing invocations omitted because of the limit.
  std::uint64_t invocations = 0;                     ///< All invocations that differ.
  std::map<std::string, std::uint64_t> counts = {};  ///< Number of differing results of each kind, such as "reply".
  bool same_hashes = false;           ///< Whether the final state and all effects are equal byte for byte.
  std::optional<Error> failure = {};  ///< Set if the other build did not reach the end.

  [[nodiscard]] bool is_equal() const { return invocations == 0 && same_hashes; }
};

void to_json(nlohmann::json& out, const BuildDiff& diff);

/// Replays the journal in two child processes and compares their results. One child runs this executable, and the other
/// runs `options.other_build`. Both executables must have the `replay stream` command.
[[nodiscard]] Result<BuildDiff> diff_builds(const DataDirectory& directory, const BuildDiffOptions& options);

}  // namespace lockstep
