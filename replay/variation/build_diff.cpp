// SPDX-License-Identifier: Apache-2.0
#include "replay/variation/build_diff.hpp"

#include <nlohmann/json.hpp>

namespace lockstep {

void to_json(nlohmann::json& out, const BuildDiff& diff) {
  out = {{"schema", "lockstep.diff/1"},
         {"verdict", diff.is_equal() ? "equal" : "diverged"},
         {"from", diff.baseline.from},
         {"to", diff.baseline.to},
         {"invocations", diff.baseline.invocations},
         {"differing_invocations", diff.invocations},
         {"differing_results", diff.counts},
         {"differences", diff.listed},
         {"not_listed", diff.not_listed},
         {"same_hashes", diff.same_hashes},
         {"verification", diff.baseline.end.verification}};
  if (diff.failure) out["error"] = diff.failure->message;
}

Result<BuildDiff> diff_builds(const DataDirectory& directory, const BuildDiffOptions& options) {
  auto settings = LOCKSTEP_TRY(settings_for_range(directory, options.from, options.to));
  settings.describe_all = true;
  BuildDiff diff;
  const auto collect = [&](InvocationDifference&& found) {
    diff.invocations += 1;
    for (const DifferingResult& result : found.results) diff.counts[result.kind] += 1;
    if (options.only_replies) {
      std::erase_if(found.results, [](const auto& result) { return result.kind != "reply" && result.kind != "trap"; });
      if (found.results.empty()) return;
    }
    if (diff.listed.size() < options.limit) return diff.listed.push_back(std::move(found));
    diff.not_listed += 1;
  };
  ComparedReplay other{options.other_build, "build", collect};
  diff.baseline = LOCKSTEP_TRY(compare_replays(directory, settings, {&other, 1}, options.progress));
  if (!other.end && diff.invocations == 0) return std::unexpected(other.end.error());
  if (!other.end) diff.failure = other.end.error();
  diff.same_hashes = other.same_hashes;
  return diff;
}

}  // namespace lockstep
