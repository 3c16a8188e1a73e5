// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <string>
#include <vector>

#include "replay/history/invocation_record.hpp"

namespace lockstep {

struct TracedInvocation {
  /// The duration that a timeline shows for every invocation, because the journal does not record actual durations.
  static constexpr std::int64_t nominal_ns = 2000;

  InvocationRecord record;
  std::size_t parent = 0;  ///< Index in the tree. The root is its own parent.
  /// Where a timeline draws the invocation: at its timestamp, or later if it would overlap the previous invocation.
  std::int64_t start_ns = 0;
};

/// An invocation and the invocations that it caused.
struct CausalTree {
  std::vector<TracedInvocation> invocations;  ///< In execution order, starting with the root.
  /// Number of messages and retries that are missing because the journal ended or the tree reached its size limit.
  std::uint64_t pending = 0;
  bool is_truncated = false;  ///< The tree reached TraceOptions::max_invocations.

  [[nodiscard]] const InvocationRecord& root() const { return invocations.front().record; }
  /// Draws the tree, with at most `max_changes` field changes for each invocation.
  [[nodiscard]] std::string text(std::size_t max_changes) const;
};

void to_json(nlohmann::json& out, const CausalTree& tree);

}  // namespace lockstep
