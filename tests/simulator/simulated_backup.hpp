// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Runs BackupAgents against SimulatedMembers, with simulated links, store, clocks and tokens.
///
/// A job blocks in simulated time. It has a thread, but only one thread runs at a time, so a seed determines the run.
/// The agents' monotonic clock runs `speed` times as fast as the cluster's, so that a short run spans their periods.

#include <map>
#include <memory>
#include <optional>
#include <random>
#include <string>
#include <vector>

#include "backup/agent.hpp"
#include "tests/simulator/simulated_members.hpp"

namespace lockstep::testing {

class SimulatedBackup {
 public:
  static constexpr std::int64_t speed = 100;

  /// Times are in the agents' monotonic time.
  struct Link {
    std::int64_t latency_ns = 1'000'000;
    std::int64_t bytes_per_s = 100'000'000;
    unsigned break_percent = 0;  ///< Of the requests. Half of them break after they have taken effect.
  };
  /// What the test may change at any time.
  struct Conditions {
    std::vector<Link> member_links;
    Link store_link = {};
    std::vector<int> member_tokens;
    int agent_token = 0;
    std::int64_t agent_clock_off_ns = 0;
    std::int64_t store_clock_off_ns = 0;
  };
  struct File {
    std::string content;
    std::int64_t stored_ns = 0;
  };

  /// Returns the bytes that all members offer as their executable, because a simulated node has no file of its own.
  [[nodiscard]] static const std::string& executable();

  /// `scratch` is an existing directory.
  SimulatedBackup(SimulatedMembers& members, std::uint64_t seed, std::size_t agents, const BackupPolicy& policy,
                  std::string scratch);
  ~SimulatedBackup();

  [[nodiscard]] Conditions& conditions() { return conditions_; }
  [[nodiscard]] Conditions faultless() const;
  [[nodiscard]] std::map<std::string, File>& files() { return files_; }
  /// Returns the store without faults or delays.
  [[nodiscard]] BackupStore& store() { return *store_; }
  /// Sets a hook that runs after an agent has removed an object.
  void after_removals(std::function<void(const BackupObject&)> call) { after_removal_ = std::move(call); }

  [[nodiscard]] std::size_t size() const { return agents_.size(); }
  /// Returns null if the agent is not running.
  [[nodiscard]] BackupAgent* agent(std::size_t index) { return agents_[index].get(); }
  /// Returns the clock, links and workers of an agent. Other readers of the members or the store can use them too.
  [[nodiscard]] BackupEnvironment environment(std::size_t index);
  void start(std::size_t index);
  /// Ends the agent's process. Its jobs have no further effects.
  void kill(std::size_t index) { agents_[index].reset(); }
  /// Continues the jobs that are due, and polls the agents.
  void step();
  /// Returns true while a job is in progress.
  [[nodiscard]] bool is_transferring() const;

 private:
  class AgentClock;
  class Store;
  class Worker;

  /// Blocks the calling job while `bytes` pass in one direction. Fails if they do not arrive.
  Result<void> transfer(Link link, std::size_t bytes, std::int64_t timeout_ns = INT64_MAX);
  Result<std::string> get(std::size_t member, const std::string& path, int timeout_ms);

  SimulatedMembers& members_;
  std::mt19937_64 random_;
  BackupPolicy policy_;
  std::string scratch_;
  Conditions conditions_;
  std::map<std::string, File> files_;
  std::function<void(const BackupObject&)> after_removal_;
  std::unique_ptr<Clock> clock_;
  std::unique_ptr<BackupStore> store_;
  std::vector<Worker*> workers_;
  Worker* running_ = nullptr;
  std::vector<std::unique_ptr<BackupAgent>> agents_;
};

}  // namespace lockstep::testing
