// SPDX-License-Identifier: Apache-2.0
#include "server/upgrade/state_trial.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <set>

#include "base/text.hpp"
#include "replay/checks/invariant_checker.hpp"
#include "replay/core/replay_start.hpp"
#include "runtime/crash/source_finder.hpp"
#include "runtime/crash/watchdog.hpp"
#include "runtime/executor/diagnostics/observers.hpp"
#include "runtime/executor/diagnostics/trap_reporter.hpp"
#include "runtime/upgrade/migration_guard.hpp"

namespace lockstep {
namespace {

using ViolationSink = std::function<void(const Violation&)>;

/// Counts the traps of upgraded(), and of the handlers that it causes. A caller handles the trap of its callee.
class UpgradeTraps final : public DeliveryObserver, public TrapSink {
 public:
  /// `first_seq` follows the snapshot.
  explicit UpgradeTraps(std::uint64_t first_seq) : first_seq_(first_seq) {}

  [[nodiscard]] Result<void> require_none() const {
    if (count_ == 0) return {};
    return fail(ErrorCode::incompatible,
                fmt::format("upgraded() causes {} in a copy of the state, such as {}; correct the handler",
                            pluralize(count_, "trap"), first_));
  }

 private:
  void begin_delivery(const ObservedDelivery& observed) override {
    const Delivery& delivery = observed.delivery;
    if (delivery.is_timer()) timer_cascades_.insert(delivery.request);
    is_counted_ = delivery.cause_seq >= first_seq_ && !timer_cascades_.contains(delivery.request) &&
                  delivery.role != MessageRole::call;
  }
  void on_trap(const TrapReport& report) override {
    if (!is_counted_) return;
    ++count_;
    if (count_ > 1) return;
    first_ = trap_line(report).text();
    first_.erase(0, first_.find(' ') + 1);  // The sequence number.
    first_.pop_back();                      // The newline.
    first_ += source_suffix(SourceFinder().find(report.stack));
  }

  std::uint64_t first_seq_;
  std::set<std::uint64_t> timer_cascades_;
  bool is_counted_ = false;
  std::uint64_t count_ = 0;
  std::string first_;
};

/// What a check of the invariants has found, besides the violations.
struct InvariantCoverage {
  std::vector<InvariantCount> passes;
  bool is_idle = true;
};

/// One migrated copy of the state, with an executor.
class TrialState {
 public:
  TrialState(const Application& application, const SnapshotHeader& old)
      : application_(application),
        batch_(batch_at(position_of(old))),
        traps_(batch_.first_seq),
        bytes_(old.total_bytes) {}

  Result<void> load(SnapshotReader& old, const Genesis& genesis, bool runs_hooks) {
    MemorySnapshot state = LOCKSTEP_TRY(MemorySnapshot::copy_of(old));
    LOCKSTEP_TRY(migrate_snapshot(state, application_, genesis, MigrationOrder::forward, {.runs_hooks = runs_hooks}));
    ReplayStart start{genesis, LOCKSTEP_TRY(state.reader()), position_of(old.header())};
    execution_ = LOCKSTEP_TRY(
        start.execution(application_, genesis,
                        {.max_batch_bytes = batch_bytes_limit, .crash_markers = &marker_, .sparse_buffers = true}));
    return {};
  }

  /// Runs batches in which no time passes, until no upgraded() is due and the messages have been delivered.
  Result<void> run_handlers() {
    constexpr int max_further_batches = 10'000;
    SlowHandlers slow_handlers(application_, 1);
    std::optional<Watchdog> watchdog;
    if (const std::uint32_t timeout_ms = MigrationGuard::timeout_ms(); timeout_ms != 0)
      watchdog.emplace(std::span(&marker_, 1), slow_handlers, timeout_ms, timeout_ms);
    execution_->executor(0).observe_deliveries(&traps_);
    execution_->host(0).traps().report_to(&traps_);

    while (execution_->queued_upgrades() != 0) run_batch();
    for (int batches = 0; has_deferred_messages() && batches < max_further_batches; ++batches) run_batch();
    return traps_.require_none();
  }

  Result<InvariantCoverage> check_invariants(const ViolationSink& receive) {
    InvariantChecker checker(application_, execution_->host(0));
    checker.note_time(batch_.last_time_ns);
    checker.report_all(receive);
    const bool is_idle = !has_deferred_messages() && execution_->stuck_calls() == 0 && !checker.has_remote_calls();
    SnapshotArena whole_state{};
    whole_state.image_bytes = bytes_;
    try {
      MigrationGuard(application_).run(whole_state, [&] {
        static_cast<void>(checker.check());
        if (is_idle) static_cast<void>(checker.check_idle());
      });
    } catch (const StateError& error) {
      return fail(ErrorCode::incompatible, fmt::format("cannot check the invariants: {}", error.what()));
    }
    return InvariantCoverage{checker.counts(), is_idle};
  }

 private:
  [[nodiscard]] bool has_deferred_messages() const {
    return execution_->due(0).time_ns.load(std::memory_order_relaxed) == NextDue::messages_deferred;
  }
  void run_batch() {
    batch_.index += 1;
    execution_->pool().add_committed({&batch_, {}});
    while (execution_->pool().executed_by_all() < batch_.index) {
      execution_->agent(0).do_work({});
      while (execution_->collector().poll()) continue;
    }
  }

  const Application& application_;
  BatchHeader batch_;
  UpgradeTraps traps_;
  std::uint64_t bytes_;
  CrashMarker marker_;
  std::unique_ptr<Execution> execution_;
};

/// Some violations of one invariant.
struct ViolationGroup {
  std::uint64_t count = 0;
  Violation first = {};

  void add(const Violation& violation) {
    if (count == 0) first = violation;
    ++count;
  }
  /// Returns text such as `invariant "holds are covered" of shop.Account/1 (7 > 5) and of 2 more actors`.
  [[nodiscard]] std::string text() const {
    std::string text = first.subject();
    if (!first.detail.empty()) text += fmt::format(" ({})", first.detail);
    if (count > 1)
      text += first.actor.empty() ? fmt::format(", {} times", count)
                                  : fmt::format(" and of {}", pluralize(count - 1, "more actor"));
    return text;
  }
};

class StateTrial {
 public:
  StateTrial(SnapshotReader& old, const Application& application, const Genesis& genesis, const UpgradePlan& plan)
      : old_(old), application_(application), genesis_(genesis), plan_(plan) {}

  Result<std::vector<std::string>> run() {
    const auto group = [this](const Violation& violation) { add(violation); };
    coverage_ = LOCKSTEP_TRY(check_copy(/*runs_hooks=*/true, group));

    if (!violations_.empty() && plan_.runs_hooks()) {
      violations_.clear();
      without_hooks_.emplace();
      const auto remember = [this](const Violation& violation) { without_hooks_->push_back(identity_of(violation)); };
      // A state that cannot be migrated without its hooks has no violation that is known to be old.
      const auto checked = check_copy(/*runs_hooks=*/false, remember);
      if (!checked && checked.error().code != ErrorCode::incompatible) return std::unexpected(checked.error());
      std::ranges::sort(*without_hooks_);
      LOCKSTEP_TRY(check_copy(/*runs_hooks=*/true, group));
    }
    return conclude();
  }

 private:
  struct Violations {
    ViolationGroup only_with_hooks;
    ViolationGroup in_both_copies;
  };

  [[nodiscard]] static std::uint64_t identity_of(const Violation& violation) {
    return xxh3_64(std::as_bytes(std::span(violation.actor)), xxh3_64(std::as_bytes(std::span(violation.invariant))));
  }

  Result<InvariantCoverage> check_copy(bool runs_hooks, const ViolationSink& receive) {
    TrialState state(application_, old_.header());
    LOCKSTEP_TRY(state.load(old_, genesis_, runs_hooks));
    LOCKSTEP_TRY(state.run_handlers());
    if (!has_invariants(application_)) return InvariantCoverage();
    return state.check_invariants(receive);
  }

  void add(const Violation& violation) {
    constexpr std::size_t max_names = 20;  // A name may have been built from a key.
    const bool has_own_group = violations_.size() < max_names || violations_.contains(violation.invariant);
    Violations& all = violations_[has_own_group ? violation.invariant : ""];
    const bool is_in_both = !without_hooks_ || std::ranges::binary_search(*without_hooks_, identity_of(violation));
    (is_in_both ? all.in_both_copies : all.only_with_hooks).add(violation);
  }

  /// Returns true if the copy without hooks has all that the invariant of a violation can read.
  [[nodiscard]] bool is_comparable(const Violation& violation) const {
    return std::ranges::none_of(plan_.actors, [&](const auto& each) {
      const std::string prefix = fmt::format("{}/", application_.actor(each.first)->name);
      const bool may_read_type = violation.actor.empty() || violation.actor.starts_with(prefix);
      return may_read_type && (each.second.adds_field || each.second.runs_upgraded);
    });
  }
  [[nodiscard]] bool is_minority(const ViolationGroup& group) const {
    const auto passes = std::ranges::find(coverage_.passes, group.first.invariant, &InvariantCount::name);
    return passes != coverage_.passes.end() && passes->checks > group.count;
  }

  [[nodiscard]] Result<std::vector<std::string>> conclude() const {
    std::vector<std::string> problems;
    std::vector<std::string> warnings;
    for (const auto& [name, all] : violations_) {
      if (all.only_with_hooks.count != 0)
        problems.push_back(
            fmt::format("the upgrade breaks the {}; correct its migrate() or upgraded()", all.only_with_hooks.text()));

      const ViolationGroup& old = all.in_both_copies;
      if (old.count == 0) continue;
      if (is_comparable(old.first)) {
        warnings.push_back(fmt::format("the old data already breaks the {}", old.text()));
      } else if (is_minority(old)) {
        warnings.push_back(
            fmt::format("the old data probably breaks the {} already, because most actors satisfy it", old.text()));
      } else {
        problems.push_back(fmt::format(
            "the migrated state breaks the {}, and a new field or upgraded() may be the cause; add or correct a "
            "hook, or if the old data was already wrong, repair it or let the invariant allow it",
            old.text()));
      }
    }
    if (!problems.empty()) return fail(ErrorCode::incompatible, join(problems, "\n"));

    const auto has_idle_invariants = [](const ActorType& type) {
      return type.idle_invariants.of_actor != nullptr || type.idle_invariants.of_all != nullptr;
    };
    if (!coverage_.is_idle && std::ranges::any_of(application_.actors(), has_idle_invariants))
      warnings.emplace_back("the idle invariants were not checked, because messages or calls are in flight");
    return warnings;
  }

  SnapshotReader& old_;
  const Application& application_;
  const Genesis& genesis_;
  const UpgradePlan& plan_;
  InvariantCoverage coverage_;
  std::map<std::string, Violations> violations_;             // By the name of the invariant.
  std::optional<std::vector<std::uint64_t>> without_hooks_;  // The identities of the violations in that copy.
};

bool has_state_checks(const Application& application, const UpgradePlan& plan) {
  const auto may_run_upgraded = [](const auto& each) {
    return each.second.runs_upgraded || each.second.keeps_upgraded;
  };
  return has_invariants(application) || std::ranges::any_of(plan.actors, may_run_upgraded);
}

}  // namespace

bool needs_trial(const Application& application, const UpgradePlan& plan) {
  return !plan.migrated_actors.empty() || has_state_checks(application, plan);
}

std::uint64_t state_trial_bytes(const Application& application, std::span<const SnapshotArena> arenas) {
  constexpr std::uint64_t checker_bytes = 256;  // For each actor, in the sets of an InvariantChecker.
  return has_invariants(application) ? checker_bytes * arenas.size() : 0;
}

Result<std::vector<std::string>> try_migrated_state(SnapshotReader& old, const Application& application,
                                                    const Genesis& genesis, const UpgradePlan& plan) {
  if (!has_state_checks(application, plan)) return std::vector<std::string>();
  return StateTrial(old, application, genesis, plan).run();
}

}  // namespace lockstep
