// SPDX-License-Identifier: Apache-2.0
#include "replay/checked_replay.hpp"

#include <algorithm>
#include <deque>

namespace lockstep {

Result<ReplayResult> replay_checked(JournalReader& reader, Execution& execution, Clock& clock,
                                    const ReplaySettings& options, std::optional<UntrackedWrite>& finding) {
  std::deque<WriteChecker> checkers;
  for (std::uint32_t i = 0; i < execution.executors(); ++i) checkers.emplace_back(execution.host(i), finding);
  ReplaySettings until_found = options;
  until_found.on_progress = [&](std::uint64_t seq) {
    return std::ranges::none_of(checkers, &WriteChecker::has_finding) &&
           (!options.on_progress || options.on_progress(seq));
  };
  auto run = replay_journal(reader, execution, clock, until_found);
  // An untracked write takes precedence over a hash mismatch, because it is a likely cause.
  for (WriteChecker& checker : checkers) {
    checker.finish();
    auto found = checker.take_finding();
    if (found && (!finding || found->seq <= finding->seq)) finding = std::move(found);
  }
  if (finding) return fail(ErrorCode::diverged, finding->text);
  return run;
}

}  // namespace lockstep
