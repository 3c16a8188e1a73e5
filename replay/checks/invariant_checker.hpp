// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Evaluates an application's invariants (lockstep/invariants.hpp) on the actors of a single executor, and on a
/// recorded journal for `verify --invariants`. Not thread-safe.

#include <array>
#include <functional>
#include <map>
#include <nlohmann/json_fwd.hpp>
#include <optional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "replay/core/replayer.hpp"
#include "runtime/executor/host_handle.hpp"

namespace lockstep {

struct Violation {
  std::string invariant;
  std::string detail = {};
  std::string actor = {};  ///< Empty for an invariant across all actors.
  bool is_idle = false;

  /// Returns text such as `invariant "the stock is not negative" of Shop/3`.
  [[nodiscard]] std::string subject() const;
};

struct InvariantCount {
  std::string name;
  std::uint64_t checks = 0;
};

[[nodiscard]] bool has_invariants(const Application& application);
/// Returns true if the handler that produced `effects` has committed its writes.
[[nodiscard]] bool has_committed(std::span<const std::byte> effects);

class InvariantChecker final : private detail::ActorSource, private detail::InvariantSink {
 public:
  /// All actors that exist count as changed. `host` must own every shard, and have loaded every actor.
  InvariantChecker(const Application& application, HostHandle host);

  /// Call after each handler or transaction that commits.
  void note_commit(const Delivery& delivery);
  /// Call after a batch that saves all hosted objects. A save may forget what an invariant needs.
  void note_saves();
  /// Call between batches, with the time of the journal.
  void note_time(std::int64_t now_ns);
  /// Checks the invariants() of the actors that have changed since the last call, and those across all actors. Returns
  /// the first violation. Call between handlers. The invariants of an actor that waits for upgraded() are not checked,
  /// nor are those across all actors meanwhile.
  [[nodiscard]] std::optional<Violation> check() { return check(&ActorType::invariants, changed_); }
  /// Like check(), for idle_invariants(). Checks nothing while has_remote_calls() is true.
  [[nodiscard]] std::optional<Violation> check_idle() {
    return has_remote_calls() ? std::nullopt : check(&ActorType::idle_invariants, changed_since_idle_);
  }
  /// Makes the two checks pass every violation to `receive`, instead of returning the first. None is postponed.
  void report_all(std::function<void(const Violation&)> receive) { receive_ = std::move(receive); }
  /// Returns an invariant that is broken, but may hold again when the due timers have fired.
  [[nodiscard]] std::optional<std::string> postponed_invariant() const;
  /// Returns true if any actor waits for upgraded().
  [[nodiscard]] bool has_waiting_actors() const;
  /// Returns true if a call to another group is open.
  [[nodiscard]] bool has_remote_calls() const;

  /// Returns the invariants that have been stated, in the order of their first check.
  [[nodiscard]] const std::vector<InvariantCount>& counts() const { return counts_; }

 private:
  struct Changes {
    std::set<Address> actors;
    bool any = true;
    std::set<Address> timed_actors = {};  ///< Their invariants have read the time.
    bool is_timed = false;                ///< Some invariant has read the time.
    /// The name of a condition that waits for due timers, by actor type and actor.
    std::map<std::pair<std::uint32_t, std::optional<Address>>, std::string> postponed = {};
  };
  /// A name, and how often an evaluation has stated it since it read the time. The count is 0 before that.
  using ConditionId = std::pair<std::string, std::size_t>;
  struct BrokenCondition {
    ConditionId id;
    std::string detail;
  };
  struct Evaluation {
    std::int64_t time_ns = 0;
    bool is_repeated = false;
    bool has_read_time = false;
    bool is_complete = true;
    std::map<std::string, std::size_t> occurrences = {};
    std::vector<BrokenCondition> broken = {};
    std::set<ConditionId> passed = {};  ///< Only if `is_repeated`.
  };
  struct LateTimers {
    std::int64_t before_ns;  ///< The latest time at which no timer was due.
    bool waits_for_memory = false;
  };
  struct View {
    Arena arena{UndoLog::min_budget_bytes};
    std::optional<QueryStep> step;
  };

  [[nodiscard]] std::optional<Violation> check(InvariantFunctions ActorType::* kind, Changes& changes);
  void note_change(const Address& actor);
  [[nodiscard]] LateTimers find_late_timers() const;
  void add_late_timers(const Address& actor, LateTimers& late) const;
  void run(const ActorType& type, const std::function<void()>& function);
  [[nodiscard]] std::optional<std::string> allow_for_late_timers(std::vector<BrokenCondition>& broken,
                                                                 const ActorType& type,
                                                                 const std::function<void()>& function);
  [[nodiscard]] Evaluation evaluate(const ActorType& type, const std::function<void()>& function, Evaluation start);
  std::size_t count_occurrence(std::string_view name);
  void report(BrokenCondition condition);
  void open(ShardMemory& memory, std::uint32_t index);
  [[nodiscard]] std::uint32_t find(const Address& actor) const;

  const std::byte* open(const Address& actor) override;
  void close() override;
  const Address* next(const Address& from, bool is_inclusive) const override;
  Time now() override;
  std::vector<PendingTimer> pending_timers() const override;
  void passed(std::string_view name) override;
  void failed(std::string_view name, std::string detail) override;

  const Application& application_;
  HostHandle host_;
  mutable std::set<Address> actors_;  // Includes stopped actors until next() meets them.
  Changes changed_;
  Changes changed_since_idle_;
  std::int64_t now_ns_ = 0;
  std::int64_t rechecked_ns_ = 0;  // When the invariants that read the time last became due.
  Changes* checking_ = nullptr;
  const Address* checked_actor_ = nullptr;  // Null during a check across all actors.
  Evaluation evaluation_;
  // An empty arena, the actor of for_each() and the actor of read(). Not on the stack, which a failed assert()
  // abandons.
  std::array<View, 3> views_;
  std::size_t open_views_ = 0;
  ShardMemory scratch_{UINT64_MAX, test_hash_secret};
  std::optional<Violation> violation_;
  std::function<void(const Violation&)> receive_;
  std::vector<InvariantCount> counts_;
};

struct HistoryCheckOptions {
  Position from;  ///< The check starts at the end of from.completed_batch().
  std::uint64_t last_batch = 0;
  /// Checks only after every Nth handler, and when next idle after it. A violation is still traced to its request.
  std::uint64_t every = 1;
  std::function<void(std::uint64_t seq)> on_progress = {};
};

struct HistoryCheck {
  std::optional<Violation> violation = {};
  bool is_at_start = false;      ///< The first state that was checked has the violation already.
  InvocationId invocation = {};  ///< The handler after which it appeared. For an idle invariant, only the batch is set.
  std::uint64_t seq = 0;         ///< The request that caused it, or 0 for a timer.
  std::string cause = {};        ///< Describes that handler, request or timer.
  Position from = {};
  Position to = {};
  std::uint64_t handlers = 0;
  std::vector<InvariantCount> counts = {};
  Verification verification = {};
  std::string incomplete_reason = {};  ///< Why the absence of a violation proves too little, or empty.

  /// Adds the check of a later range. The first violation is kept.
  void extend(const HistoryCheck& later);
};

void to_json(nlohmann::json& out, const InvariantCount& count);
void to_json(nlohmann::json& out, const HistoryCheck& check);

/// Replays a journal and finds the first request that breaks an invariant. Forks, so the process must have one thread.
[[nodiscard]] Result<HistoryCheck> check_history(const DataDirectory& directory, const Application& application,
                                                 const HistoryCheckOptions& options);

}  // namespace lockstep
