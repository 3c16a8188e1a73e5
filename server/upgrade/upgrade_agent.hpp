// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Takes a running node through online upgrades (docs/internals/cluster.md). On the leader, the agent coordinates the
/// upgrade. On every node, it carries out the leader's orders and reports when to switch to the next release.
///
/// Runs on the sequencer's thread. The functions from request() to wants_switch() are thread-safe.

#include <atomic>
#include <cstdint>
#include <future>
#include <map>
#include <memory>
#include <mutex>
#include <optional>

#include "runtime/core/agent.hpp"
#include "runtime/perimeter/client_sockets.hpp"
#include "server/startup/commit_log.hpp"
#include "server/startup/release_switch.hpp"
#include "server/upgrade/next_release.hpp"
#include "server/upgrade/upgrade_coordinator.hpp"

namespace lockstep {

class MemberMigration;

/// What a node passes to the next release.
struct PendingSwitch {
  Activation activation = {};
  /// The state, migrated to the next release. Normally a member migrates it while the upgrade pauses writes. If this
  /// member did not, the field is empty and the migration runs when the member restarts.
  std::optional<MemorySnapshot> state = {};
  std::shared_ptr<NextRelease> migrated_by = {};
  /// Monotonic time at which writes were paused, if this node led the upgrade; otherwise 0.
  std::int64_t frozen_at_ns = 0;
  std::vector<ClientSockets> clients = {};
};

struct UpgradeStatus {
  UpgradeProgress progress = {};  ///< The last upgrade attempt that this process led.
  /// How long writes were paused, if this node led the upgrade to the running release.
  std::optional<std::uint64_t> pause_ms = {};
  /// How long a save of the hosted objects is likely to stall requests. Empty if the application has none.
  std::optional<std::uint64_t> expected_save_ms = {};
  /// How long each of those saves took in the trial of that attempt, by batch.
  std::map<std::uint64_t, std::uint64_t> save_ms = {};
};

class UpgradeAgent final : public Agent {
 public:
  /// `frozen_at_ns` is the monotonic time at which this node paused writes, if it led the upgrade that started this
  /// process, and otherwise 0. All references must outlive the agent.
  UpgradeAgent(const NodeEnvironment& env, LocalReplica& replica, CommitLog& commit_log, std::int64_t frozen_at_ns);
  ~UpgradeAgent() override;

  /// Starts an upgrade attempt. Fails with `busy` if another attempt is in progress. Does not start one if the request
  /// is a repeat or names the running executable. Returns the data's release number after the upgrade.
  [[nodiscard]] Result<std::uint32_t> request(UpgradeRequest wanted);
  /// Abandons the current upgrade attempt, unless its activate record is already in the log.
  void cancel();
  /// See UpgradeCoordinator::proceed(). Thread-safe.
  void proceed() { may_proceed_.store(true, std::memory_order_relaxed); }
  [[nodiscard]] UpgradeStatus status() const;
  [[nodiscard]] bool is_coordinating() const { return is_coordinating_.load(std::memory_order_relaxed); }

  /// Returns true while this node takes part in an upgrade. The caller should then poll wants_switch() often.
  [[nodiscard]] bool is_upgrading() const { return was_ordered_.load(std::memory_order_relaxed); }
  /// Returns true once the log record that activates the new release is committed, and durable on this node. The caller
  /// must then stop the node and call take_switch().
  [[nodiscard]] bool wants_switch() const { return wants_switch_.load(std::memory_order_acquire); }
  [[nodiscard]] PendingSwitch take_switch() { return std::move(switch_); }
  /// Ends any state migration, and waits until its background work has stopped reading the node's state. Call after the
  /// agent's thread has stopped.
  void stop();
  /// Returns the state that an upgrade copies. The simulator migrates all of it, to check the result.
  [[nodiscard]] Execution& execution() { return replica_.execution(); }

  int do_work(const Now& now) override;
  [[nodiscard]] std::int64_t deadline_ns() const override { return deadline_ns_; }
  [[nodiscard]] bool may_have_work() const override { return is_coordinating(); }

 private:
  int work(const Now& now);
  [[nodiscard]] bool is_active() const;
  bool coordinate();
  void on_order(std::uint64_t sender, const UpgradeMessageHeader& order);
  bool migrate();
  void discard_migration();
  bool watch_activation();
  void measure_saves();
  void measure_pause();

  const NodeEnvironment& env_;
  LocalReplica& replica_;
  Sequencer& sequencer_;
  UpgradeGroup& group_;
  std::int64_t now_ns_ = 0;
  std::int64_t deadline_ns_ = INT64_MAX;
  std::int64_t paused_since_ns_;  // When an upgrade paused writes. 0 if none did, or once they resume.

  std::optional<UpgradeCoordinator> coordinator_;
  std::unique_ptr<MemberMigration> migration_;
  // Lets other threads see whether migration_ exists. Relaxed, because it is only a hint.
  std::atomic<bool> was_ordered_{false};
  std::uint64_t ordered_by_ = 0;
  std::int64_t discard_at_ns_ = 0;
  std::future<void> discarding_;

  std::int64_t switch_at_ns_ = INT64_MAX;
  PendingSwitch switch_;
  // The release store in watch_activation() publishes switch_ to callers of wants_switch().
  std::atomic<bool> wants_switch_{false};

  std::atomic<bool> may_proceed_{false};  // Relaxed: it publishes no data.

  mutable std::mutex mutex_;  // Guards the four fields below.
  std::optional<UpgradeRequest> requested_;
  bool is_cancelled_ = false;
  std::uint64_t batch_before_trial_ = 0;
  UpgradeStatus status_;
  std::atomic<bool> is_coordinating_{false};  // Relaxed: it changes only under the mutex.
};

}  // namespace lockstep
