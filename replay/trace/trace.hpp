// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Builds the causal trees of requests and timer firings. A tree includes the actor messages, the outcomes of calls
/// and their retries, in whichever batch they run.

#include <functional>

#include "lockstep/application.hpp"
#include "replay/history/data_directory.hpp"
#include "replay/history/verification.hpp"
#include "replay/trace/causal_tree.hpp"

namespace lockstep {

class Replayer;

struct TraceOptions {
  /// A position, or a range A..B that excludes B. A range selects every request and timer firing in it.
  std::string target;
  std::uint64_t timer_firings = 0;  ///< Follows the timers that the tree sets for this many firings. Not for a range.
  std::uint64_t max_invocations = 10'000;  ///< Limits each tree.
  bool ignore_mismatch = false;            ///< Continues after the replay has diverged from the recorded hashes.
  std::function<void(std::uint64_t seq)> on_progress = {};
  /// Continues this replay of the same directory, instead of loading a snapshot. It must precede the target's batch.
  Replayer* paused = nullptr;
};

struct TraceSummary {
  std::uint64_t trees = 0;
  std::uint64_t invocations = 0;
  std::string note = {};  ///< Explains why no handler ran, or that an upgrade ended a tree.
  Verification verification = {};
};

/// Returns the first and last batch in which a tree can start.
[[nodiscard]] Result<std::pair<std::uint64_t, std::uint64_t>> traced_batches(const DataDirectory& directory,
                                                                             const TraceOptions& options);

/// Passes each tree to `receive`. If the replay diverges, omits the trees that end after the last equal hash.
[[nodiscard]] Result<TraceSummary> trace(const DataDirectory& directory, const Application& application,
                                         const TraceOptions& options,
                                         const std::function<void(const CausalTree&)>& receive);

void to_json(nlohmann::json& out, const TraceSummary& summary);

}  // namespace lockstep
