// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The journal procedures, such as recovery and repair, that the crash_steps test interrupts with disk faults. Each
/// scenario has a setup, an action that runs under fault injection, and a check.

#include <memory>
#include <span>
#include <string>

#include "journal/testing/journal_run.hpp"
#include "tests/faults/campaign.hpp"

namespace lockstep::faults {

struct ScenarioState {
  explicit ScenarioState(std::uint64_t seed) : disk(seed) {}

  MemoryDisk disk;
  Expectations expected;
  std::unique_ptr<JournalRun> run;  ///< The running journal writer, which represents one process.
  std::vector<std::byte> corrupt;   ///< Contents of the corrupt segment file before truncation or repair.
  std::uint64_t snapshot = 0;       ///< Index of the newest snapshot reported as stored.
  bool done = false;                ///< True if the operation under test reported success.
  std::uint64_t entries = 0;        ///< Number of entries appended to the log of state hashes.
  std::uint64_t entries_synced = 0;

  /// Recovers the directory and opens a writer.
  bool start(std::uint64_t seed, const JournalOptions& options = small_journal);
  /// Appends batches and waits until they are durable. Returns false on failure.
  bool append(int batches);
  /// Polls long enough for background work to finish.
  void run_background_work();
};

struct Scenario {
  const char* name;
  bool (*prepare)(ScenarioState&);
  /// Runs the procedure until it completes or the fault stops it.
  void (*act)(ScenarioState&);
  /// Checks the disk that the fault left behind (`left`). Returns the name of the outcome, or the violation.
  Result<std::string> (*check)(const ScenarioState&, MemoryDisk& left);
};

/// Returns the scenarios for the journal, hard state and hash log.
[[nodiscard]] std::span<const Scenario> journal_scenarios();
/// Returns the scenarios that take a snapshot, restore one, or copy a range of the journal to a new directory.
[[nodiscard]] std::span<const Scenario> snapshot_scenarios();

}  // namespace lockstep::faults
