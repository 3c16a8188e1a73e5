// SPDX-License-Identifier: Apache-2.0
#include "server/upgrade/upgrade_agent.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <atomic>
#include <chrono>
#include <cstdint>
#include <future>
#include <memory>
#include <optional>
#include <utility>

#include "base/log.hpp"
#include "base/text.hpp"
#include "journal/snapshot/snapshots.hpp"
#include "replay/core/release_executable.hpp"
#include "replay/core/releases.hpp"
#include "replay/debugger/migration_difference.hpp"
#include "runtime/executor/diagnostics/actor_metrics.hpp"
#include "runtime/upgrade/state_copy.hpp"
#include "runtime/upgrade/state_migration.hpp"

namespace lockstep {
namespace {

constexpr std::int64_t upgrade_poll_ns = 1'000'000;
/// A member frees the copy of its state that it made for an upgrade after this long without an upgrade message from
/// the leader.
constexpr std::int64_t order_lease_ns = 10'000'000'000;
/// The leader waits this long before it switches to the new release, so that it can first tell the followers that the
/// upgrade is committed.
constexpr std::int64_t leader_linger_ns = 10'000'000;

/// Returns true if `upgrade NUMBER` asks for what is already running. Fails if the file of the running release in
/// `directory` is another build.
Result<bool> is_running_executable(const std::string& directory, const Genesis& running, std::uint32_t number) {
  if (number > running.release) return false;
  const auto installed = LOCKSTEP_TRY(ReleaseExecutable::find(directory, number));
  if (!installed) return number == running.release || number == running.executable_number();
  if (installed->build() == cluster::own_build()) return true;
  if (number != running.executable_number()) return false;
  return fail(ErrorCode::usage,
              fmt::format("release {0} is running, but {1} is another build; to upgrade to that build, install it as "
                          "NAME-{2}, install the running build as NAME-{3}, and run `upgrade {2}`",
                          running.release, installed->path(), running.release + 1, number));
}

std::uint32_t longest_of_executors(Execution& execution, Counter ActorMetrics::* duration_ms) {
  std::uint64_t longest = 0;
  for (std::uint32_t i = 0; i < execution.executors(); ++i)
    longest = std::max(longest, (execution.host(i).metrics().*duration_ms).value());
  return static_cast<std::uint32_t>(longest);
}

}  // namespace

/// One node's part in one attempt at an online upgrade. The node's own state is only read.
///
/// 1. Rehearsal: the node takes a snapshot and copies it to shared memory. The next release migrates that copy.
/// 2. Catch-up: the node takes another snapshot and copies the actors that differ. The next release migrates those.
/// 3. Migration: the leader pauses writes with a freeze record in the log. After executing that record, the node copies
///    the actors that differ again, now from its own memory, and the next release migrates those.
///
/// Each of the three states directly follows a batch that saves all hosted objects.
///
/// Runs on the sequencer's thread. The destructor may block, and may run on any thread.
class MemberMigration {
 public:
  /// Starts the rehearsal (a trial migration). `order` is the first instruction that this node received from the leader
  /// for this upgrade attempt.
  MemberMigration(const NodeEnvironment& env, LocalReplica& replica, const UpgradeMessageHeader& order);
  ~MemberMigration();

  void on_order(const UpgradeMessageHeader& order);
  /// Returns true if it made progress.
  bool poll();

  [[nodiscard]] const UpgradeMessageHeader& order() const { return order_; }
  /// Returns this node's reply to the leader's last instruction, or nullopt while the work is in progress.
  [[nodiscard]] const std::optional<UpgradeMessage>& report() const { return report_; }
  [[nodiscard]] bool is_copying() const { return is_copying_.load(std::memory_order_acquire); }
  /// Returns true while queries are paused. Do not destroy the object then, except at shutdown, because the queries
  /// would never resume.
  [[nodiscard]] bool holds_queries() const { return holds_queries_; }
  [[nodiscard]] const std::shared_ptr<NextRelease>& next() const { return next_; }
  /// Returns the migrated state if it matches `activation`, the journal record that starts the new release.
  [[nodiscard]] std::optional<MemorySnapshot> take_state(const UpgradeRecord& activation);

 private:
  bool start_trial();
  bool start_migration();
  // The next four functions run on the thread of task_.
  Result<UpgradeMessage> run_trial(const MigrationTask& task);
  Result<void> create_copy();
  Result<UpgradeMessage> run_task(MigrationTask task);
  Result<std::string> find_difference(MigrationTask task);
  void hold_queries(bool hold);
  void finish(UpgradeMessage result);

  const NodeEnvironment& env_;
  LocalReplica& replica_;
  UpgradeMessageHeader order_;
  std::uint64_t snapshot_request_ = 0;
  bool holds_queries_ = false;
  std::optional<UpgradeMessage> report_;
  std::shared_ptr<NextRelease> next_;
  std::optional<StateCopy> copy_;  // While task_ is valid, only the thread of task_ may use it.
  std::string plan_;               // Likewise. It has the warnings that only the first task can find.
  // The thread of task_ clears is_copying_, with release ordering, after its last read of the node's state.
  std::atomic<bool> is_copying_{false};
  std::atomic<bool> is_cancelled_{false};     // Relaxed: it publishes no data.
  std::future<Result<UpgradeMessage>> task_;  // Destroyed first, because the task uses the fields above.
};

MemberMigration::MemberMigration(const NodeEnvironment& env, LocalReplica& replica, const UpgradeMessageHeader& order)
    : env_(env), replica_(replica), order_(order) {
  if (replica.fence() && env.config.next_release) {
    const Result<void> installed = env.config.next_release()->require_installed(order.release);
    finish(installed ? UpgradeMessage{{.step = UpgradeStep::fenced}} : upgrade_failure(installed.error().message));
  } else if (order.step != UpgradeStep::rehearse) {
    finish(upgrade_failure("the node restarted after the trial migration; run the command again"));
  } else if (replica.halted_before() || replica.awaits_verdict()) {
    finish(upgrade_failure("the node is halted, because a handler crashes; repair or remove it first"));
  } else if (!env.config.next_release) {
    finish(upgrade_failure("the node has no releases directory; set [node] releases and restart it"));
  } else {
    log(LogLevel::info, "upgrade", "starting a trial migration to release {}", order.release);
    next_ = env.config.next_release();
    snapshot_request_ = replica.snapshots()->request_snapshot(/*saves_objects=*/true);
  }
}

MemberMigration::~MemberMigration() {
  is_cancelled_.store(true, std::memory_order_relaxed);
  if (task_.valid()) next_->cancel();
}

void MemberMigration::on_order(const UpgradeMessageHeader& order) {
  const bool is_new = order.step == UpgradeStep::migrate || order.round > order_.round;
  if (!is_new || order_.step == UpgradeStep::migrate) return;
  const bool is_first_catch_up = order.step == UpgradeStep::catch_up && order_.step == UpgradeStep::rehearse;
  const UpgradeStep required = is_first_catch_up ? UpgradeStep::rehearsed : UpgradeStep::caught_up;
  order_ = order;
  if (!report_ || report_->header.step != required)
    return finish(upgrade_failure("the node restarted after the trial migration; run the command again"));
  report_.reset();
  if (order.step == UpgradeStep::catch_up)
    snapshot_request_ = replica_.snapshots()->request_snapshot(/*saves_objects=*/true);
}

bool MemberMigration::poll() {
  if (holds_queries_ && task_.valid() && !is_copying()) {
    hold_queries(false);
    return true;
  }
  if (report_) return false;
  if (!task_.valid()) return order_.step == UpgradeStep::migrate ? start_migration() : start_trial();
  if (holds_queries_ || task_.wait_for(std::chrono::seconds(0)) != std::future_status::ready) return false;
  auto result = task_.get();
  if (result && order_.step == UpgradeStep::catch_up) result->header.step = UpgradeStep::caught_up;
  finish(result ? std::move(*result) : upgrade_failure(result.error().message));
  return true;
}

bool MemberMigration::start_trial() {
  const SnapshotAgent::Reply snapshot = replica_.snapshots()->reply();
  if (snapshot.done < snapshot_request_) return false;
  if (!snapshot.failure.empty()) {
    finish(upgrade_failure("cannot take a snapshot: " + snapshot.failure));
    return true;
  }
  const MigrationTask task{.release = order_.release,
                           .snapshot_path = env_.config.data + "/" + snapshot_name(snapshot.last_index)};
  task_ = next_->start([this, task] { return run_trial(task); });
  return true;
}

/// Brings the copy to the snapshot of `task`, and has it migrated.
Result<UpgradeMessage> MemberMigration::run_trial(const MigrationTask& task) {
  std::optional<Digest> checked_root;
  {
    // Open the file first, because the node may delete it during the check.
    auto file = LOCKSTEP_TRY(SnapshotReader::open(env_.reactor().blocking_disk(), task.snapshot_path));
    if (!copy_) {
      const UpgradeMessage checked = LOCKSTEP_TRY(run_task(task));
      checked_root = checked.record.new_root;
      plan_ = checked.record.reason;
      LOCKSTEP_TRY(create_copy());
    }
    LOCKSTEP_TRY(copy_->update(file));
  }
  UpgradeMessage result = LOCKSTEP_TRY(run_task(task));
  // Two processes have migrated this snapshot. That finds a nondeterministic hook even on a standalone node.
  if (checked_root)
    LOCKSTEP_TRY(require_same_migration(*checked_root, result.record.new_root, [&] { return find_difference(task); }));
  LOCKSTEP_TRY(copy_->keep_result());
  // The pause begins with another save of all hosted objects.
  if (!env_.config.is_simulated)
    result.header.pause_ms += longest_of_executors(replica_.execution(), &ActorMetrics::save_all_ms);
  result.record.reason = plan_;
  result.record.new_root = {};  // The members have snapshots of different batches, so their hashes would differ.
  return result;
}

Result<void> MemberMigration::create_copy() {
  copy_.emplace(LOCKSTEP_TRY(MemorySnapshot::create()), &is_cancelled_);
  copy_->snapshot().set_memory_check([this](std::uint64_t bytes) -> Result<void> {
    return replica_.memory().budget().require(bytes, "the next part of the copy of the state");
  });
  return {};
}

/// Runs `task` in the next release, on the copy if there is one.
Result<UpgradeMessage> MemberMigration::run_task(MigrationTask task) {
  task.state = copy_ ? &copy_->snapshot() : nullptr;
  task.reserved_bytes = replica_.memory().budget().reserved_bytes;
  UpgradeMessage result = LOCKSTEP_TRY(next_->migrate(task));
  if (result.header.step == UpgradeStep::failed) return fail(ErrorCode::incompatible, result.record.reason);
  if (result.record.from != replica_.genesis())
    return fail(ErrorCode::incompatible,
                "the executable cannot read all settings of the data; build it with the running version of lockstep");
  if (copy_ && !task.is_comparison)
    log(LogLevel::info, "upgrade", "migrated {} {} the pause", pluralize(copy_->copied_actors(), "actor"),
        task.is_final() ? "in" : "before");
  return result;
}

/// Has the next release migrate the snapshot of `task` again, and compare the result with the migrated copy.
Result<std::string> MemberMigration::find_difference(MigrationTask task) {
  task.is_comparison = true;
  const UpgradeMessage report = LOCKSTEP_TRY(run_task(std::move(task)));
  if (report.header.step == UpgradeStep::migrated) return report.record.reason;
  return fail(ErrorCode::incompatible,
              "the executable cannot compare two migrations; build it with the running version of lockstep");
}

bool MemberMigration::start_migration() {
  Execution& execution = replica_.execution();
  const auto frozen = replica_.checkpoints().find(order_.frozen_batch);
  const bool is_frozen = frozen && execution.pool().committed().read() == frozen->batch &&
                         execution.pool().executed_by_all() == frozen->batch;
  if (holds_queries_ != is_frozen) {
    hold_queries(is_frozen);
    return true;
  }
  if (!is_frozen || !execution.have_queries_stopped()) return false;

  log(LogLevel::info, "upgrade", "migrating the state of batch {} to release {}", frozen->batch, order_.release);
  SnapshotHeader header = snapshot_header_of(*frozen, replica_.identity().cluster_id, encode(replica_.genesis()));
  header.last_break = execution.snapshots()->last_break();
  const MigrationTask task{.release = order_.release};
  is_copying_.store(true, std::memory_order_relaxed);
  task_ = next_->start([this, header, task]() -> Result<UpgradeMessage> {
    const Result<void> copied = copy_->update(replica_.execution(), header, env_.application.schema());
    is_copying_.store(false, std::memory_order_release);
    LOCKSTEP_TRY(copied);
    return run_task(task);
  });
  return true;
}

/// Pauses or resumes queries. A query may write to an arena temporarily, so none may run while the state is copied.
void MemberMigration::hold_queries(bool hold) {
  holds_queries_ = hold;
  replica_.execution().hold_queries(hold);
}

void MemberMigration::finish(UpgradeMessage result) {
  result.header.round = order_.round;
  result.header.attempt = order_.attempt;
  result.record.old_build = own_build_bytes();
  report_ = std::move(result);
}

std::optional<MemorySnapshot> MemberMigration::take_state(const UpgradeRecord& activation) {
  if (!report_ || report_->header.step != UpgradeStep::migrated || report_->record.new_root != activation.new_root)
    return std::nullopt;
  copy_->snapshot().set_memory_check({});
  return std::move(copy_->snapshot());
}

UpgradeAgent::UpgradeAgent(const NodeEnvironment& env, LocalReplica& replica, CommitLog& commit_log,
                           std::int64_t frozen_at_ns)
    : env_(env),
      replica_(replica),
      sequencer_(commit_log.sequencer()),
      group_(commit_log.replicator().upgrades()),
      paused_since_ns_(frozen_at_ns) {}

UpgradeAgent::~UpgradeAgent() = default;

void UpgradeAgent::stop() {
  migration_.reset();
}

Result<std::uint32_t> UpgradeAgent::request(UpgradeRequest wanted) {
  const Genesis& running = replica_.genesis();
  if (LOCKSTEP_TRY(is_running_executable(env_.config.releases, running, wanted.release))) return running.release;
  const std::uint32_t next = std::max(wanted.release, running.release + 1);
  const std::lock_guard guard(mutex_);
  if (wanted.attempt == status_.progress.attempt) return next;
  if (is_coordinating_.exchange(true, std::memory_order_relaxed))
    return fail(ErrorCode::busy, "another upgrade is in progress; wait until it ends");
  status_.progress = {.attempt = wanted.attempt, .phase = UpgradePhase::rehearsing};
  status_.save_ms.clear();
  batch_before_trial_ = replica_.execution().pool().executed_by_all();
  requested_ = std::move(wanted);
  is_cancelled_ = false;
  env_.reactor().wake();
  return next;
}

void UpgradeAgent::cancel() {
  const std::lock_guard guard(mutex_);
  is_cancelled_ = true;
}

UpgradeStatus UpgradeAgent::status() const {
  const std::lock_guard guard(mutex_);
  UpgradeStatus status = status_;
  if (env_.application.has_hosted_objects())
    status.expected_save_ms = longest_of_executors(replica_.execution(), &ActorMetrics::longest_save_ms);
  return status;
}

bool UpgradeAgent::is_active() const {
  return is_coordinating() || migration_ != nullptr || group_.has_received() || sequencer_.activation().has_value() ||
         paused_since_ns_ != 0;
}

[[gnu::flatten]] int UpgradeAgent::do_work(const Now& now) {
  deadline_ns_ = INT64_MAX;
  return is_active() ? work(now) : 0;
}

[[gnu::noinline]] int UpgradeAgent::work(const Now& now) {
  if (wants_switch()) return 0;
  now_ns_ = now.steady_ns;
  deadline_ns_ = now_ns_ + upgrade_poll_ns;
  int done = 0;
  if (may_proceed_.exchange(false, std::memory_order_relaxed) && coordinator_) coordinator_->proceed();
  for (const auto& [sender, message] : group_.take_received()) {
    if (message.is_order())
      on_order(sender, message.header);
    else if (coordinator_)
      coordinator_->on_report(sender, message);
    ++done;
  }
  if (migrate()) ++done;
  if (coordinate()) ++done;
  if (watch_activation()) ++done;
  measure_pause();
  return done;
}

bool UpgradeAgent::coordinate() {
  const std::lock_guard guard(mutex_);
  if (requested_) coordinator_.emplace(group_, sequencer_, *std::exchange(requested_, std::nullopt), now_ns_);
  if (!coordinator_) return false;
  if (is_cancelled_) coordinator_->abandon("the operator interrupted the command or stopped the leader");
  if (!sequencer_.is_frozen()) measure_saves();
  const bool worked = coordinator_->poll(now_ns_);
  if (worked) status_.progress = coordinator_->progress();
  if (coordinator_->has_ended()) coordinator_.reset();
  is_coordinating_.store(coordinator_.has_value(), std::memory_order_relaxed);
  return worked;
}

void UpgradeAgent::on_order(std::uint64_t sender, const UpgradeMessageHeader& order) {
  if (order.step == UpgradeStep::cancel || (migration_ != nullptr && migration_->order().attempt != order.attempt)) {
    discard_at_ns_ = 0;
    return;
  }
  if (migration_ == nullptr) migration_ = std::make_unique<MemberMigration>(env_, replica_, order);
  migration_->on_order(order);
  was_ordered_.store(true, std::memory_order_relaxed);
  ordered_by_ = sender;
  discard_at_ns_ = now_ns_ + order_lease_ns;
  if (migration_->report()) group_.send(sender, *migration_->report());
}

bool UpgradeAgent::migrate() {
  if (migration_ == nullptr) return false;
  const bool worked = migration_->poll();
  if (worked && migration_->report()) group_.send(ordered_by_, *migration_->report());
  group_.set_copying(migration_->is_copying());
  if (now_ns_ >= discard_at_ns_ && !migration_->holds_queries() && !sequencer_.activation()) discard_migration();
  return worked;
}

/// Destroys migration_ on another thread, because ending its child process and freeing its copy of the state would
/// delay heartbeats.
void UpgradeAgent::discard_migration() {
  was_ordered_.store(false, std::memory_order_relaxed);
  discarding_ =
      std::async(std::launch::async, [unused = std::move(migration_), earlier = std::move(discarding_)]() mutable {
        unused.reset();
        earlier = {};
      });
}

bool UpgradeAgent::watch_activation() {
  if (!sequencer_.has_reached_activation() || group_.is_copying()) return false;
  if (switch_at_ns_ == INT64_MAX) switch_at_ns_ = now_ns_ + (group_.leads() ? leader_linger_ns : 0);
  if (now_ns_ < switch_at_ns_) return false;
  switch_.activation = *sequencer_.activation();
  if (migration_ != nullptr) switch_.state = migration_->take_state(switch_.activation);
  if (switch_.state) switch_.migrated_by = migration_->next();
  if (coordinator_) switch_.frozen_at_ns = coordinator_->progress().frozen_at_ns;
  log(LogLevel::info, "upgrade", "switching to release {} after batch {}", switch_.activation.to.release,
      switch_.activation.position.index);
  wants_switch_.store(true, std::memory_order_release);
  return true;
}

/// The caller must hold mutex_.
void UpgradeAgent::measure_saves() {
  Execution& execution = replica_.execution();
  for (std::uint32_t i = 0; i < execution.executors(); ++i) {
    const ActorMetrics& metrics = execution.host(i).metrics();
    const std::uint64_t batch = metrics.save_all_batch.value();
    if (batch > batch_before_trial_)
      status_.save_ms[batch] = std::max(status_.save_ms[batch], metrics.save_all_ms.value());
  }
}

/// Records how long the upgrade paused writes. The pause ends when the new release has executed its first
/// batch: the no-op entry that a leader appends after its election.
void UpgradeAgent::measure_pause() {
  if (paused_since_ns_ == 0) return;
  if (replica_.execution().pool().executed_by_all() == replica_.replay_end().index) return;
  const std::lock_guard guard(mutex_);
  status_.pause_ms = static_cast<std::uint64_t>((now_ns_ - std::exchange(paused_since_ns_, 0)) / 1'000'000);
  log(LogLevel::info, "upgrade", "release {} is serving; writes were paused for {} ms", replica_.genesis().release,
      *status_.pause_ms);
}

}  // namespace lockstep
