// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Replays one journal in several child processes at once, and compares each of them with a baseline process.

#include <functional>
#include <map>
#include <set>
#include <span>

#include "replay/checks/replay_stream.hpp"
#include "replay/core/data_directory.hpp"

namespace lockstep {

struct InvocationDifference {
  enum class Ran { both, only_baseline, only_other };

  InvocationId id;  ///< The invocation's ID in the baseline replay, or in the other replay if it ran only there.
  std::string actor;
  std::string handler;  ///< Such as `request bank.Deposit`.
  std::uint64_t seq;    ///< The client request that caused the invocation; 0 for a timer.
  Ran ran;
  std::string message;  ///< `message` and `results` are empty unless StreamSettings asked for this batch's details.
  std::vector<DifferingResult> results;

  /// Returns a line such as `4.2.1 bank.Branch/3 request bank.Deposit {"amount": 5}, seq 17`.
  [[nodiscard]] std::string heading() const;
  /// Returns the heading and the first results, without a final newline. The arguments name the two replays.
  [[nodiscard]] std::string text(std::string_view ours, std::string_view theirs) const;
  /// Removes all results except replies, refusals, traps and dropped deliveries of a link.
  void keep_only_replies();
};

void to_json(nlohmann::json& out, const InvocationDifference& difference);

/// Chooses the differences to list, so that a frequent one cannot hide a rare one. The first difference in each part of
/// a handler's results is always listed. Invocations that only add fields do not use up the limit of the others.
class DifferenceSelector {
 public:
  explicit DifferenceSelector(std::uint64_t limit) : limit_(limit) {}

  /// Returns true if the difference is to be listed, and then counts it against the limit.
  [[nodiscard]] bool select(const InvocationDifference& difference);
  void renew_limit();

 private:
  std::uint64_t limit_;
  std::uint64_t additions_ = 0;
  std::uint64_t changes_ = 0;
  std::set<std::string> listed_parts_;
};

using DifferenceSink = std::function<void(InvocationDifference&&)>;

/// Compares the invocations of one batch in two replays, given as frame bodies (replay_stream.hpp). Reports the
/// differences in the baseline's order, followed by the invocations that only the other replay ran.
[[nodiscard]] Result<void> compare_batches(std::string_view baseline, std::string_view other,
                                           const DifferenceSink& sink);

struct ComparedReplay {
  std::string program;
  std::string variation;
  DifferenceSink sink;
  Result<StreamEnd> end = {};  ///< compare_replays() sets this field and the next.
  bool same_hashes = false;
};

struct BaselineReplay {
  Position from = {};
  Position to = {};
  std::uint64_t invocations = 0;
  StreamEnd end = {};
};

/// Receives the completed fraction of the work.
using ComparisonProgress = std::function<void(double)>;

/// Runs a baseline replay and compares each of `others` with it. Fails if the baseline fails. If all
/// of `others` fail, stops early and returns an empty StreamEnd.
[[nodiscard]] Result<BaselineReplay> compare_replays(const DataDirectory& directory, const StreamSettings& settings,
                                                     std::span<ComparedReplay> others,
                                                     const ComparisonProgress& progress);

/// Returns settings for the batches from the last snapshot before `from` through the batch of `to`. `from` and `to` are
/// positions in the syntax of DataDirectory::resolve(). Fails if a part of that range is corrupt or lost.
[[nodiscard]] Result<StreamSettings> settings_for_range(const DataDirectory& directory, std::string_view from,
                                                        std::string_view to);

// `replay diff`: lists the results that differ when another build of the application runs the same journal.

struct BuildDiffOptions {
  std::string other_build = {};
  std::string from = "start";  ///< `from` and `to` are the journal range to replay; see settings_for_range().
  std::string to = "end";
  bool only_replies = false;  ///< Lists only replies and traps. The counts still include all results.
  std::uint64_t limit = 20;   ///< See DifferenceSelector.
  ComparisonProgress progress = {};
};

/// What the other build does with an invocation that the cluster has skipped, because it crashed.
struct SkipTrial {
  enum class Outcome : std::uint8_t { runs, fails, not_tried };

  InvocationId id;
  Outcome outcome = Outcome::not_tried;
  std::vector<InvocationDifference> differences = {};  ///< The first ones in its batch.
  std::string reason = {};                             ///< Unless it runs.
};

struct BuildDiff {
  BaselineReplay baseline = {};
  std::vector<InvocationDifference> listed = {};
  std::uint64_t not_listed = 0;                      ///< Differing invocations omitted because of the limit.
  std::uint64_t invocations = 0;                     ///< All invocations that differ.
  std::map<std::string, std::uint64_t> counts = {};  ///< Number of differing results of each kind, such as "reply".
  bool same_hashes = false;  ///< Whether the final state and all effects are equal byte for byte.
  bool is_next_release =
      false;  ///< The other build migrated the initial state, so only its effects have a comparable hash.
  std::optional<Error> failure = {};  ///< Set if the other build did not reach the end.
  std::vector<SkipTrial> skips = {};  ///< The other fields describe replays that both apply these skips.

  [[nodiscard]] bool is_equal() const { return invocations == 0 && same_hashes; }
  [[nodiscard]] Verification::Verdict verdict() const;
};

void to_json(nlohmann::json& out, const BuildDiff& diff);

/// Replays the journal in two child processes and compares their results. One child runs this executable, and the other
/// runs `options.other_build`. Both executables must have the `replay stream` command. Then tries each skipped
/// invocation in the other build.
[[nodiscard]] Result<BuildDiff> diff_builds(const DataDirectory& directory, const BuildDiffOptions& options);

}  // namespace lockstep
