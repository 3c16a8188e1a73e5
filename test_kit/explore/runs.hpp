// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Runs scenarios in forked processes. The fork contains crashes and endless loops, resets global variables, and makes
/// a copy of a large initial state cheap. It also costs more than a run, so the jobs of a search share their processes.
/// The child writes each step to shared memory before it runs the step, so the parent knows the scenario even if the
/// child dies. The calling process must have only one thread.

#include <chrono>
#include <functional>
#include <optional>
#include <span>

#include "test_kit/explore/step_generator.hpp"
#include "test_kit/simulation.hpp"

namespace lockstep::explore {

struct Job {
  Scenario scenario = {};
  std::uint64_t seed = 0;            ///< For the mutations and the added requests.
  std::uint64_t habit_seed = 0;      ///< See Habits.
  std::uint64_t mutation_rate = 0;   ///< Percentage of the scenario's steps to drop or change.
  std::uint64_t added_requests = 0;  ///< Number of requests to generate after the scenario.
  bool fails_calls = false;
  /// Where the job starts. A job that `continues` has the scenario of the job before it. It starts from a copy of that
  /// job's state after the last complete batch of the scenario, if there is one.
  enum class Start { new_process, any_process, continues } start = Start::new_process;
  /// If a reply differs from Step::reply, later requests get the new value in place of the old one. An ID from a
  /// counter then stays valid when an earlier request is removed. Each mode includes the ones before it. Almost any
  /// change moves a request in the journal, and so changes the IDs that come from Context::random().
  enum class Renumbering { none, random_ids, related_fields, all_fields } renumbering = Renumbering::none;
  bool checks_determinism = false;  ///< Uses checked mode, and runs the scenario again on several executors.
  std::string directory = {};       ///< If set, the run is saved as a data directory at this new path.
  /// Runs no scenario. Instead, replays `directory` from its newest snapshot, and compares the hashes.
  bool only_replays = false;
  std::chrono::milliseconds handler_limit{2000};  ///< CPU time after which a handler counts as hung.
};

/// Counts one kind of result of one handler.
struct Tally {
  enum class Role : std::uint8_t { on, answered, failed };
  enum class Result : std::uint8_t { committed, trapped, reply, refusal, no_reply };
  struct Key {
    std::uint32_t actor_type = 0;
    std::uint32_t message_type = 0;
    Role role = Role::on;
    /// The first two count the runs of the handler. The others count what the client of such a request got.
    Result result = Result::committed;
    std::uint32_t detail = 0;  ///< The TrapKind, or the type of the reply.
    friend auto operator<=>(const Key&, const Key&) = default;
  };

  Key key;
  std::uint64_t count = 0;
};

/// Returns a name such as "bank.Branch::failed(bank.Credit)".
[[nodiscard]] std::string handler_name(const Application& application, const Tally::Key& handler);

struct RunResult {
  Scenario scenario = {};  ///< What ran, without steps that did nothing.
  std::size_t saved_requests =
      0;                        ///< Those of its requests that had run before, because it started from a saved state.
  std::size_t given_steps = 0;  ///< Those of its steps that come from Job::scenario.
  std::optional<Failure> failure = {};
  std::optional<Error> error = {};  ///< The run could not be performed, for example because the disk is full.
  bool is_abandoned = false;        ///< The run was too slow, or was cancelled.
  std::vector<Feature> features = {};
  std::vector<Tally> tallies = {};
  std::vector<InvariantCount> invariants = {};
  std::vector<Bound> bounds = {};
  std::vector<Trial> trials = {};
  std::uint64_t shard_bytes = 0;  ///< The size of the fullest shard at the end.
};

struct RunEnvironment {
  const Application& application;
  void (*generate)(Generator&) = nullptr;
  Simulation* snapshot = nullptr;  ///< If set, each run continues this simulation, and Scenario::limits has no effect.
  std::uint32_t processes = 1;
  bool reports_lost_messages = true;
  std::chrono::milliseconds run_limit{10'000};  ///< CPU time after which a run is abandoned.
  Experience experience = {};
  std::function<bool()> is_cancelled = {};
};

/// Runs `jobs` in parallel. Returns their results in order, up to the first for which `is_last` is true. The results do
/// not depend on the number of processes, or on memory addresses.
[[nodiscard]] Result<std::vector<RunResult>> run_jobs(const RunEnvironment& environment, std::span<const Job> jobs,
                                                      const std::function<bool(const RunResult&)>& is_last);

}  // namespace lockstep::explore
