// SPDX-License-Identifier: Apache-2.0
#pragma once

/// `verify --matrix`: detects nondeterministic handlers. It replays a journal several times, each time with one
/// condition changed (a Variation), and compares the results. See docs/reference/determinism.md.

#include "replay/checks/comparison.hpp"
#include "replay/checks/variation.hpp"

namespace lockstep {

struct MatrixOptions {
  std::string from = "start";  ///< `from` and `to` are the journal range to replay; see settings_for_range().
  std::string to = "end";
  std::string other_build = {};           ///< Another build to compare with. If empty, that comparison is skipped.
  bool has_one_executor = false;          ///< The program cannot run the variation "executors".
  bool has_hosted_objects = false;        ///< The variation "rebuild" applies to the program.
  std::vector<std::string> skipped = {};  ///< Names of the entries in `variations` that are not run.
  std::uint32_t jobs = 4;  ///< Number of varied replays that run at once. Each holds a copy of the state.
  ComparisonProgress progress = {};
};

struct VariationResult {
  Variation variation;
  Verification::Verdict verdict = Verification::Verdict::incomplete;
  std::string reason = {};  ///< The reason for the verdict, if `findings` do not show it.
  /// Handler calls that differ from the baseline replay, earliest first. One difference usually causes many more, so
  /// after the first, only client requests to actors that had not differed yet are listed, at most one per handler.
  std::vector<InvocationDifference> findings = {};
  /// The name of another replay that has already reported some of the same findings, or empty. Those findings are
  /// omitted here.
  std::string_view same_as = {};
};

struct MatrixReport {
  BaselineReplay baseline;
  std::vector<VariationResult> results;  ///< The first entry compares the baseline with the node's hash log.

  /// Returns `diverged` if any result diverged, `equal` if all results are equal, and otherwise `incomplete`.
  [[nodiscard]] Verification::Verdict verdict() const;
};

void to_json(nlohmann::json& out, const MatrixReport& report);

/// Checks that the handlers are deterministic, by replaying the journal under different conditions and comparing the
/// results. The replays run as child processes of this executable, which must provide the command `replay stream`.
[[nodiscard]] Result<MatrixReport> verify_matrix(const DataDirectory& directory, const MatrixOptions& options);

}  // namespace lockstep
