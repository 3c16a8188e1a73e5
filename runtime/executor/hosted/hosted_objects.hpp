// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Saves the hosted objects of one executor (lockstep/hosted.hpp), and watches their rebuilds.
///
/// A save is a step of its own. It follows the commit of the handler that has made it due, inside that handler's
/// invocation. No handler therefore sees its object replaced, and handler_write_bytes does not limit a save. The step
/// writes the saved form, drops the changes, and constructs the next object unless the save is exact. If any part
/// traps, the step is undone.
///
/// A rebuild that differs from the original run is a divergence: the object that clients saw is lost. The executor of a
/// serving node then releases no result and finishes no batch, so no client, hash or snapshot sees the wrong object.
/// Any other executor continues, and its owner asks for difference().
///
/// Executor thread only, except as RebuildObserver states.

#include <atomic>
#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "lockstep/detail/delivery.hpp"
#include "lockstep/detail/hosted_type.hpp"
#include "runtime/executor/hosted/rebuild_difference.hpp"
#include "runtime/executor/hosted/rebuild_limiter.hpp"
#include "runtime/executor/shard.hpp"

namespace lockstep {

class ActorHost;
class Executor;

[[nodiscard]] std::string differing_rebuild_text(const std::string& name, const std::string& difference);

class HostedObjects final : private detail::RebuildObserver {
 public:
  enum class Selection : std::uint8_t {
    due,           ///< The objects for which HostedType::is_due(), or whose save the handler has requested.
    changed,       ///< The objects that have any change. Their saves may exceed shard_memory_bytes.
    with_history,  ///< Also those that have outlived an exact save.
    used,          ///< All objects that ever had a change.
  };

  /// Returns true if `selection` may include the object of `log`.
  [[nodiscard]] static bool selects(Selection selection, const detail::ChangeLog& log);
  /// Returns true if the actor whose struct is at `root` has any of the selected objects.
  [[nodiscard]] static bool selects_any(Selection selection, const ActorType& type, const std::byte* root);

  /// The shards of `host` must exist.
  explicit HostedObjects(ActorHost& host);
  HostedObjects(const HostedObjects&) = delete;
  HostedObjects& operator=(const HostedObjects&) = delete;

  /// Returns the actors that have any of the selected objects, in ascending order. Loads all that may have any.
  [[nodiscard]] std::vector<Address> actors_with(Selection selection);

  /// Saves objects of an actor that has no open step, and attaches its handle again. Returns the last failure, which is
  /// also logged and counted. A failure is the same on every node.
  Result<void> save(const Actor& actor, Selection selection);
  /// Saves all changed objects, after the last handler of `batch`.
  void save_all(std::uint64_t batch);

  // Failures. Each of these functions affects only the objects that the failed invocation has used.

  /// Undoes their changes, or leaves them to a rebuild. Call after the rollback of the actor's arena.
  void roll_back(const Actor& actor, TrapKind trap);
  /// Destroys them after a null dereference or a failed assertion. Call before the rollback.
  static void discard(const Arena& arena);
  /// Interrupts them in the actor that a transaction has read last.
  void fail_read(const Arena& arena);
  /// Interrupts them, and charges their rebuilds to the query.
  void fail_query(const Arena& arena, const Delivery& query, const Handler& handler, TrapKind trap);

  /// Call once, before the first batch.
  void connect(Executor& executor) {
    executor_ = &executor;
    limiter_.emplace(executor);
  }
  /// Makes a difference stop the executor, and enables the warnings about rebuilds.
  void start_serving() { is_serving_ = true; }
  /// Rebuilds each selected object that is not current. Call between batches.
  void rebuild_all(Selection selection = Selection::with_history);
  /// Rebuilds one object unless it is current, from `origin` if that is set. Returns a difference instead of noting it.
  /// Call between batches.
  [[nodiscard]] std::optional<detail::Rebuild::Difference> try_rebuild(
      const Actor& actor, const detail::HostedField& field, std::unique_ptr<detail::SideSave> origin = nullptr);
  /// Begins an invocation for hosted code that runs outside any batch, so that the watchdog and the crash handler cover
  /// it. End it with InvocationMonitor::leave().
  void enter(const Address& actor);
  /// Destroys the objects in such invocations.
  void free_all();
  /// Records that the object `name` is lost.
  void note_difference(const std::string& name, const detail::Rebuild::Difference& found);
  /// Returns the first difference, or null. Thread-safe.
  [[nodiscard]] const RebuildDifference* difference() const {
    return has_difference_.load(std::memory_order_acquire) ? &difference_ : nullptr;  // Pairs with note_difference().
  }
  /// Keeps the result of each rebuild until run_break(), because an operator has confirmed a break.
  void accept_differences() { accepts_differences_ = true; }
  /// Saves all objects, so that no node repeats a change from before a break.
  void run_break();
  /// Returns the heap memory of freed objects to the kernel, if that is due. `now_ns` is monotonic.
  void release_memory(std::int64_t now_ns);

 private:
  [[nodiscard]] Result<void> save_field(const ActorType& type, const detail::HostedField& field, Selection selection);
  [[nodiscard]] TrapKind replace_saved_form(const Actor& actor, const detail::HostedField& field, Selection selection);
  void check_room(const Actor& actor, const detail::HostedField& field, const ArenaHeader& before);
  void before_rebuild(const detail::Rebuild& rebuild) override;
  void after_rebuild(const detail::Rebuild& rebuild) override;
  void count_object(int change) override;
  void count_rebuild(const detail::Rebuild& rebuild);
  void after_failed_change(detail::LiveObject& live) override;
  void before_use() override;
  void charge(const Arena& arena, detail::LiveObject& live);
  [[nodiscard]] bool is_measuring() const;
  void begin_measuring(const detail::Rebuild& rebuild);
  void end_measuring(const detail::Rebuild& rebuild);
  void note_stall(std::int64_t duration_ns);
  [[nodiscard]] static bool is_due(const Actor& actor, const detail::HostedField& field);

  ActorHost& host_;
  Arena arena_{Arena::unlimited_undo_bytes, /*is_preallocated=*/false};
  std::uint64_t large_saves_ = 0;
  Executor* executor_ = nullptr;
  std::optional<RebuildLimiter> limiter_;
  std::uint64_t failed_change_step_ = 0;                         // InvocationMonitor::steps() when apply() last threw.
  std::optional<detail::Rebuild::Difference>* tried_ = nullptr;  // Set during try_rebuild().
  std::optional<std::int64_t> heap_before_rebuild_;
  std::int64_t cpu_before_rebuild_ns_ = 0;
  bool is_serving_ = false;
  bool accepts_differences_ = false;
  std::atomic<bool> has_difference_{false};
  RebuildDifference difference_;
  bool has_freed_ = false;          // Since the last release of memory.
  std::uint64_t shrunk_bytes_ = 0;  // How far the saved forms are below their peak since then.
  std::int64_t next_release_ns_ = 0;
};

}  // namespace lockstep
