// SPDX-License-Identifier: Apache-2.0
#pragma once

/// `replay verify --matrix`: replays a journal under each Variation (docs/reference/determinism.md).

#include "replay/variation/comparison.hpp"
#include "replay/variation/variation.hpp"

namespace lockstep {

struct MatrixOptions {
  std::string from = "start";  ///< See settings_for_range().
  std::string to = "end";
  std::string other_build = {};           ///< An executable for the variation "build", which is omitted otherwise.
  std::vector<std::string> skipped = {};  ///< Names of variations to omit.
  std::uint32_t jobs = 4;                 ///< Variations that run at once. Each holds a copy of the state.
  ComparisonProgress progress = {};
};

struct VariationResult {
  Variation variation;
  Verification::Verdict verdict = Verification::Verdict::incomplete;
  std::string reason = {};  ///< Explains a verdict that the findings do not explain.
  /// The first invocation that differs. Later entries are requests whose actor had not differed before, one per
  /// handler.
  std::vector<InvocationDifference> findings = {};
  std::string_view same_as = {};  ///< An earlier variation whose findings also occurred here, and are omitted.
};

struct MatrixReport {
  BaselineReplay baseline;
  std::vector<VariationResult> results;  ///< The first entry compares the baseline with the node's hash log.

  /// Returns `diverged` if any result is, and `equal` only if all are.
  [[nodiscard]] Verification::Verdict verdict() const;
};

void to_json(nlohmann::json& out, const MatrixReport& report);

/// Starts child processes of this executable, which must provide the command `replay stream`.
[[nodiscard]] Result<MatrixReport> verify_matrix(const DataDirectory& directory, const MatrixOptions& options);

}  // namespace lockstep
