// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Searches for a scenario in which an application fails, and shrinks it (docs/guides/exploring.md). For each Feature,
/// the search keeps a short scenario that has it. Later runs change or extend the scenarios of the rare features.
/// Several runs continue from each such state. All runs add to the Experience from which requests are generated.
///
/// The runs come in generations of fixed sizes, and each generation depends only on the results of the earlier ones. A
/// seed therefore finds the same failure with any number of processes. The calling process must have only one thread.

#include <functional>
#include <map>
#include <optional>
#include <string>

#include "test_kit/explore/runs.hpp"

namespace lockstep::explore {

struct Options {
  std::uint64_t seed = 1;
  std::uint64_t max_runs = UINT64_MAX;
  std::uint32_t processes = 1;
  std::string snapshot = {};       ///< A snapshot file that holds the initial state, or empty.
  std::string directory = {};      ///< Where a failure is saved. It must not exist.
  bool saves_passing_run = false;  ///< Without a failure, saves the run that has reached the most in `directory`.
  bool varies_limits = true;       ///< Varies `shards` and `max_rounds`.
  bool fails_calls = true;
  bool fills_memory = true;
  bool reports_lost_messages = true;  ///< A trap in the handler of a send() or of a timer that fires once is a failure.
  void (*generate)(Generator&) = nullptr;
  /// Called often, with the number of runs so far. The search ends when it returns true. While `is_shrinking`, the
  /// smallest scenario so far then becomes the result.
  std::function<bool(std::uint64_t runs, bool is_shrinking)> should_stop = {};
};

struct Report {
  std::uint64_t runs = 0;
  std::uint64_t requests = 0;
  std::uint64_t abandoned_runs = 0;  ///< Runs that took too long without a handler that hangs.
  bool is_instrumented = false;      ///< The handlers were compiled with -fsanitize-coverage.
  std::map<Tally::Key, std::uint64_t> tallies = {};
  std::map<std::string, std::uint64_t> invariants = {};  ///< The number of checks of each.
  std::map<std::string, std::uint64_t> variations = {};  ///< The number of runs with each, such as "failed calls".

  std::optional<Failure> failure = {};
  std::size_t original_requests = 0;  ///< Before shrinking.
  Scenario scenario = {};             ///< The run that was saved.
  bool is_reproduced = true;          ///< The saved run failed in the same way.
};

[[nodiscard]] Result<Report> explore(const Application& application, const Options& options);

}  // namespace lockstep::explore
