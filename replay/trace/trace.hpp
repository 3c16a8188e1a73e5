// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Builds a causal tree for a request or timer firing: the tree of all handler invocations that it caused. The tree
/// follows actor messages, the answers and failures of calls, and their retries, even into later batches.

#include <functional>

#include "lockstep/application.hpp"
#include "replay/history/data_directory.hpp"
#include "replay/history/verification.hpp"
#include "replay/trace/causal_tree.hpp"

namespace lockstep {

class Replayer;

struct TraceOptions {
  /// What to trace: a journal position, or a range A..B that excludes B. A range selects every request and timer firing
  /// in it.
  std::string target;
  /// Also follows the timers that the traced handlers set, for this many firings. Must be 0 if `target` is a range.
  std::uint64_t timer_firings = 0;
  std::uint64_t max_invocations = 10'000;  ///< Maximum handler calls traced per request or timer firing.
  bool ignore_mismatch = false;            ///< Continues after the replay has diverged from the recorded hashes.
  std::function<void(std::uint64_t seq)> on_progress = {};
  /// If set, the trace continues this replay instead of loading a snapshot. The replay must be of the same directory,
  /// and be paused before the target's batch.
  Replayer* paused = nullptr;
};

struct TraceSummary {
  std::uint64_t trees = 0;
  std::uint64_t invocations = 0;
  std::string note = {};  ///< Explains why no handler ran, or that the trace stopped at an upgrade.
  Verification verification = {};
};

/// Returns the first and last batch that can contain a request or timer firing selected by `options.target`.
[[nodiscard]] Result<std::pair<std::uint64_t, std::uint64_t>> traced_batches(const DataDirectory& directory,
                                                                             const TraceOptions& options);

/// Passes `receive` one tree of handler calls for each traced request or timer. If the replay diverges from the node's
/// recorded hashes, omits the trees that end after the last matching hash.
[[nodiscard]] Result<TraceSummary> trace(const DataDirectory& directory, const Application& application,
                                         const TraceOptions& options,
                                         const std::function<void(const CausalTree&)>& receive);

void to_json(nlohmann::json& out, const TraceSummary& summary);

}  // namespace lockstep
