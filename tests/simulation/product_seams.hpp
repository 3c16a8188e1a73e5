// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Link-time hooks (--wrap in meson.build) that let tests observe production code or inject bugs into it. By default,
/// calls pass through unchanged. Not thread-safe.

#include <functional>
#include <memory>

#include "consensus/raft_engine.hpp"

namespace lockstep::testing {

struct ProductSeams {
  /// Can modify the options before each engine is created.
  std::function<void(consensus::RaftOptions&)> options;
  /// Can wrap or replace each new engine.
  std::function<std::unique_ptr<consensus::Engine>(consensus::NodeId, std::unique_ptr<consensus::Engine>)> engine;

  /// Ignores checkpoint mismatches between members.
  bool ignore_checkpoints = false;
  /// Serves queries without confirming leadership with a quorum.
  bool skip_leadership_check = false;
  /// Treats the whole journal as committed at startup.
  bool restart_commits_all = false;
  /// Executes duplicate requests again.
  bool skip_deduplication = false;
  /// Drops the timestamp when computing the journal position after a batch.
  bool drop_timestamps = false;
  /// Does not rewind the sequencer after log truncation.
  bool skip_rewind = false;
};

[[nodiscard]] ProductSeams& product_seams();

}  // namespace lockstep::testing
