// SPDX-License-Identifier: Apache-2.0
#include "server/upgrade/member_migration.hpp"

#include <fmt/format.h>

#include <chrono>
#include <utility>

#include "base/log.hpp"
#include "journal/snapshot/snapshots.hpp"
#include "replay/core/releases.hpp"

namespace lockstep {

MemberMigration::MemberMigration(const NodeEnvironment& env, StateMachine& state, const UpgradeMessageHeader& order)
    : env_(env), state_(state), order_(order) {
  if (order.step != UpgradeStep::rehearse) {
    finish(upgrade_failure("the node restarted after the trial migration; run the command again"));
  } else if (state.snapshots() == nullptr) {
    finish(upgrade_failure("the node is fenced (diverged) or halted (a handler crashes); repair or remove it first"));
  } else if (!env.config.next_release) {
    finish(upgrade_failure("the node has no releases directory; set [node] releases and restart it"));
  } else {
    log(LogLevel::info, "upgrade", "starting a trial migration to release {}", order.release);
    next_ = env.config.next_release();
    if (env.is_member()) previous_snapshot_ = state.snapshots()->reply().last_index;
    snapshot_request_ = state.snapshots()->request_snapshot();
  }
}

MemberMigration::~MemberMigration() {
  if (task_.valid()) next_->cancel();
}

void MemberMigration::on_order(const UpgradeMessageHeader& order) {
  if (order.step != UpgradeStep::migrate || order_.step == UpgradeStep::migrate) return;
  order_ = order;
  if (report_ && report_->header.step == UpgradeStep::rehearsed)
    report_.reset();
  else
    finish(upgrade_failure("the node restarted after the trial migration; run the command again"));
}

bool MemberMigration::poll() {
  if (holds_queries_ && task_.valid() && !is_copying()) {
    hold_queries(false);
    return true;
  }
  if (report_) return false;
  if (!task_.valid()) return order_.step == UpgradeStep::rehearse ? start_rehearsal() : start_migration();
  if (holds_queries_ || task_.wait_for(std::chrono::seconds(0)) != std::future_status::ready) return false;
  auto result = task_.get();
  finish(result ? std::move(*result) : upgrade_failure(result.error().message));
  return true;
}

bool MemberMigration::start_rehearsal() {
  const SnapshotAgent::Reply snapshot = state_.snapshots()->reply();
  if (snapshot.done < snapshot_request_) return false;
  if (!snapshot.failure.empty()) {
    finish(upgrade_failure("cannot take a snapshot: " + snapshot.failure));
    return true;
  }
  // When the next release starts, it reads the Raft log from the second newest snapshot onward. If that part of the log
  // is long, take another snapshot, so that the upgrade pauses writes for less time.
  constexpr std::uint64_t longest_log_batches = 256;
  if (const auto previous = std::exchange(previous_snapshot_, std::nullopt);
      previous && snapshot.last_index > *previous + longest_log_batches) {
    snapshot_request_ = state_.snapshots()->request_snapshot();
    return true;
  }
  const MigrationTask task{.release = order_.release,
                           .snapshot_path = env_.config.data + "/" + snapshot_name(snapshot.last_index)};
  task_ = next_->start([this, task, bytes = snapshot.last_bytes]() -> Result<UpgradeMessage> {
    UpgradeMessage result = LOCKSTEP_TRY(next_->migrate(task));
    // Omit the state hash. Each member runs this trial migration at a different batch, so the hashes would differ.
    result.record.new_root = {};
    if (result.header.step == UpgradeStep::rehearsed) copy_.emplace(LOCKSTEP_TRY(MemorySnapshot::create(bytes)));
    return result;
  });
  return true;
}

bool MemberMigration::start_migration() {
  Execution& execution = state_.execution();
  const auto frozen = state_.checkpoints().find(order_.frozen_batch);
  const bool is_frozen = frozen && execution.pool().committed().read() == frozen->batch &&
                         execution.pool().executed_by_all() == frozen->batch;
  if (holds_queries_ != is_frozen) {
    hold_queries(is_frozen);
    return true;
  }
  for (std::uint32_t i = 0; i < execution.executors(); ++i)
    if (!is_frozen || !execution.executor(i).has_stopped_queries()) return false;

  log(LogLevel::info, "upgrade", "migrating the state of batch {} to release {}", frozen->batch, order_.release);
  const SnapshotHeader header = snapshot_header_of(*frozen, state_.identity().cluster_id, encode(state_.genesis()));
  const MigrationTask task{.release = order_.release, .state = &*copy_};
  is_copying_.store(true, std::memory_order_relaxed);
  task_ = next_->start([this, header, task]() -> Result<UpgradeMessage> {
    const Result<void> copied = copy_->capture(state_.execution(), header, env_.application.schema());
    is_copying_.store(false, std::memory_order_release);
    LOCKSTEP_TRY(copied);
    return next_->migrate(task);
  });
  return true;
}

/// Pauses or resumes queries. A query may write to an arena temporarily, so none may run while the state is copied.
void MemberMigration::hold_queries(bool hold) {
  holds_queries_ = hold;
  for (std::uint32_t i = 0; i < state_.execution().executors(); ++i) state_.execution().executor(i).hold_queries(hold);
}

void MemberMigration::finish(UpgradeMessage result) {
  result.header.attempt = order_.attempt;
  result.record.old_build = own_build_bytes();
  report_ = std::move(result);
}

std::optional<MemorySnapshot> MemberMigration::take_state(const UpgradeRecord& activation) {
  if (!report_ || report_->header.step != UpgradeStep::migrated || report_->record.new_root != activation.new_root)
    return std::nullopt;
  return std::exchange(copy_, std::nullopt);
}

}  // namespace lockstep
