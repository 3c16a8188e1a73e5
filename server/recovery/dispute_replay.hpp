// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Finds out whether a replay reproduces this member's hashes, for `recover unfence`. The replay runs in a child
/// process, which has none of the member's static variables, and whose crash costs no vote. A simulated member replays
/// at once, in its own process. Thread-safe.

#include <atomic>
#include <cstdint>
#include <future>
#include <mutex>

#include "base/error.hpp"
#include "server/startup/node_environment.hpp"

namespace lockstep {

enum class ReplayOutcome : std::uint8_t { running, equal, different };

class DisputeReplay {
 public:
  explicit DisputeReplay(const NodeEnvironment& env) : env_(env) {}
  /// Kills a running replay.
  ~DisputeReplay() { is_cancelled_.store(true, std::memory_order_relaxed); }
  DisputeReplay(const DisputeReplay&) = delete;
  DisputeReplay& operator=(const DisputeReplay&) = delete;

  /// Starts a replay from the last snapshot before `seq` to the end of its batch, unless one is running. Returns each
  /// result once. Fails if the replay could not compare the hashes.
  [[nodiscard]] Result<ReplayOutcome> poll(std::uint64_t seq);

 private:
  [[nodiscard]] Result<ReplayOutcome> run_in_child(std::uint64_t seq) const;
  [[nodiscard]] Result<ReplayOutcome> run_here(std::uint64_t seq) const;

  const NodeEnvironment& env_;
  std::atomic<bool> is_cancelled_{false};  // Relaxed: it publishes no data.
  std::mutex mutex_;                       // Guards the members below.
  std::uint64_t seq_ = 0;
  std::future<Result<ReplayOutcome>> task_;
};

}  // namespace lockstep
