// SPDX-License-Identifier: Apache-2.0
#pragma once

/// When the members' states diverge, saves a bundle: a directory with the data that `replay bisect` needs to find the
/// cause (replay/core/bundle.hpp). All I/O runs on a separate thread, so a member of the majority continues to
/// serve.

#include <atomic>
#include <condition_variable>
#include <deque>
#include <functional>
#include <mutex>
#include <optional>
#include <thread>
#include <utility>

#include "cluster/recovery/divergence_monitor.hpp"
#include "replay/core/evidence.hpp"
#include "server/startup/local_replica.hpp"

namespace lockstep {

class BundleSaver {
 public:
  /// The saved diagnostics include each executor's log of recent handler writes, so each executor of `state` must have
  /// an EvidenceRecorder. `wake_executors` must be thread-safe.
  BundleSaver(const NodeConfig& config, LocalReplica& replica, std::function<void()> wake_executors);
  /// Calls stop(), and saves the bundle that has waited for the kept objects of a fenced member.
  ~BundleSaver();

  /// Finishes all other work. The executor threads must have stopped.
  void stop();

  /// Asks the background thread to save diagnostics for this divergence, and returns at once. Thread-safe.
  void request(const cluster::DivergenceAlarm& alarm);

 private:
  void run();
  void save(const cluster::DivergenceAlarm& alarm);
  void write(const cluster::DivergenceAlarm& alarm, const Evidence& evidence) const;
  [[nodiscard]] Evidence collect(const cluster::DivergenceAlarm& alarm);

  const NodeConfig& config_;
  LocalReplica& replica_;
  std::function<void()> wake_executors_;
  std::uint64_t saved_batch_ = 0;  // Last batch covered by the diagnostics that were saved most recently.
  std::optional<std::pair<cluster::DivergenceAlarm, Evidence>> waiting_;

  std::mutex mutex_;  // Guards alarms_ and changes to stopped_.
  std::condition_variable changed_;
  std::deque<cluster::DivergenceAlarm> alarms_;
  // Set by stop(), once the executor threads have stopped. They can then no longer call
  // EvidenceRecorder::poll(), so thread_ may call it instead. Sequentially consistent.
  std::atomic<bool> stopped_{false};
  std::thread thread_;
};

}  // namespace lockstep
