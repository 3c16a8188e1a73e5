// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Saves a bundle (replay/divergence/bundle.hpp) when the member detects a divergence. All I/O runs on a thread of this
/// class, so a member of the majority continues to serve.

#include <atomic>
#include <condition_variable>
#include <deque>
#include <functional>
#include <mutex>
#include <thread>

#include "replay/divergence/evidence.hpp"
#include "runtime/cluster/divergence/divergence_monitor.hpp"
#include "server/state_machine.hpp"

namespace lockstep {

class BundleSaver {
 public:
  /// The executors of `state` must record evidence. `wake_executors` must be thread-safe.
  BundleSaver(const NodeConfig& config, StateMachine& state, std::function<void()> wake_executors);
  /// Completes the requested bundles. The executor threads must have stopped.
  ~BundleSaver();

  /// Requests a bundle and returns at once. Thread-safe.
  void request(const cluster::DivergenceAlarm& alarm);

 private:
  void run();
  void save(const cluster::DivergenceAlarm& alarm);
  [[nodiscard]] Evidence collect(const cluster::DivergenceAlarm& alarm);

  const NodeConfig& config_;
  StateMachine& state_;
  std::function<void()> wake_executors_;
  std::uint64_t saved_batch_ = 0;  // Last batch of the previous bundle.

  std::mutex mutex_;  // Guards alarms_ and changes to stopped_.
  std::condition_variable changed_;
  std::deque<cluster::DivergenceAlarm> alarms_;
  std::atomic<bool> stopped_{false};  // Sequentially consistent. Once it is set, thread_ may use the executors.
  std::thread thread_;
};

}  // namespace lockstep
