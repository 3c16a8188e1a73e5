// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Counts the invocations and refusals of each handler on one executor, and the traps, actors and memory of each actor
/// type. Logs a warning before an arena fills. The counters are updated as actors change, so reading them does not scan
/// the actors. They are not part of the state hash.
///
/// Executor thread only, except that any thread may read the counters.

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "base/metrics.hpp"
#include "lockstep/application.hpp"
#include "lockstep/detail/delivery.hpp"
#include "runtime/executor/shard.hpp"

namespace lockstep {

struct alignas(64) ActorTypeMetrics {
  Counter unhandled_total;  ///< Messages for which the type has no handler.
  Counter traps_total;
  Counter compactions_total;
  Counter saves_total;  ///< Of hosted objects.
  Counter failed_saves_total;
  Counter loads_total;     ///< Rebuilds of hosted objects that were not in memory.
  Counter rebuilds_total;  ///< Rebuilds of hosted objects after an undo.
  Counter actors;
  Counter used_bytes;  ///< Total size of the arenas, including freed blocks.
  Counter live_bytes;  ///< Total size of the blocks in use.
  /// The most memory that one container needs to double, or one hosted object to be saved, of any actor since the
  /// start. It is an estimate.
  Counter doubling_bytes;
  /// Histogram of how close the actors are to their memory limit (`arena_bytes`). Element p counts the actors at p%,
  /// rounded down. An actor's usage includes the space needed to double its largest container.
  std::vector<Counter> by_percent = std::vector<Counter>(101);
  /// Highest fullness, in percent, already checked for a warning, so that no warning repeats. Executor thread only.
  std::uint64_t warned_percent = 100;

  [[nodiscard]] std::uint64_t fullest_percent() const;
  /// Updates the memory metrics after an actor's arena may have changed.
  void update(const Actor& actor, const ArenaHeader& before, const ArenaHeader& after) {
    live_bytes.add(after.allocated_bytes - before.allocated_bytes);
    if (after.high_water_bytes != before.high_water_bytes ||
        (after.allocated_bytes ^ before.allocated_bytes) >= live_bytes_step(after) ||
        has_few_blocks(after) != has_few_blocks(before))
      update_fullness(actor, before);
  }

  /// The estimate of fullness rounds an arena's live bytes down to a multiple of this power of two, which is below 0.1%
  /// of its capacity. Most handlers therefore do not change the estimate.
  [[nodiscard]] static std::uint64_t live_bytes_step(const ArenaHeader& arena) {
    return std::uint64_t{page_bytes / 1024} << (31 ^ __builtin_clz(arena.capacity_pages));
  }
  [[nodiscard]] static bool has_few_blocks(const ArenaHeader& arena) { return arena.blocks <= 16; }

  void note_doubling(const ArenaHeader& arena);

 private:
  void update_fullness(const Actor& actor, const ArenaHeader& before);
};

/// The counters of one Application::Dispatch. Both have the same size, so finding the counters needs no multiplication.
struct DispatchMetrics {
  Counter invocations_total[2];  ///< Of the handler or query, and of the outcomes of calls that sent the message.
  Counter refusals_total;        ///< An outcome cannot refuse.
  std::byte padding[sizeof(Application::Dispatch) - 3 * sizeof(Counter)] = {};
};
static_assert(sizeof(DispatchMetrics) == sizeof(Application::Dispatch));

class ActorMetrics {
 public:
  /// `application` must outlive this object.
  explicit ActorMetrics(const Application& application);

  /// Returns the metrics of an entry of the application's dispatch table. The entry must not be empty.
  [[nodiscard]] DispatchMetrics& of(const Application::Dispatch& dispatch) {
    return by_dispatch_[&dispatch - first_dispatch_];
  }
  /// Counts an invocation. In a transaction, that includes each invoked handler.
  void count_invocation(const Application::Dispatch& dispatch, bool is_outcome = false) {
    of(dispatch).invocations_total[is_outcome ? 1 : 0].add();
  }
  /// Counts a message that was refused, that trapped, or for which no handler could run.
  void count_failure(const Delivery& delivery, bool is_refusal) {
    const Application::Dispatch& dispatch = application_.dispatch(delivery.target.type, delivery.message_type);
    if (!is_refusal) return count_trap(dispatch, delivery);
    count_invocation(dispatch);
    of(dispatch).refusals_total.add();
  }
  /// Counts the refusal of an invoked handler. count_failure() counts it for the first handler of the transaction.
  void count_invoked_refusal(const Delivery& delivery) {
    of(application_.dispatch(delivery.target.type, delivery.message_type)).refusals_total.add();
  }

  /// Returns the metrics of an actor type. `type` must refer to an element of Application::actors().
  [[nodiscard]] ActorTypeMetrics& of(const ActorType& type) {
    return by_type_[static_cast<std::size_t>(&type - types_.data())];
  }
  [[nodiscard]] ActorTypeMetrics& at(std::size_t type_index) { return by_type_[type_index]; }

  void add(const Actor& actor) { count(actor, 1); }
  void remove(const Actor& actor) { count(actor, UINT64_MAX); }
  /// Enables the warnings that an arena is filling up. Resets the message counts to exclude the replay at startup.
  void start_serving();
  /// Returns the number of messages delivered to actors of all types.
  [[nodiscard]] std::uint64_t messages();
  /// These two add up the invocations of the type's handlers.
  [[nodiscard]] std::uint64_t messages(const ActorType& type);
  [[nodiscard]] std::uint64_t queries(const ActorType& type);

  /// The size of this executor's part of a snapshot, and the memory used by the actors of its fullest shard. Both are
  /// updated whenever the state is hashed.
  Counter state_bytes;
  Counter fullest_shard_bytes;
  Counter hosted_objects;   ///< Those that are in memory.
  Counter save_all_ms;      ///< Duration of the last batch that has saved all hosted objects.
  Counter save_all_batch;   ///< The last of those batches that had anything to save.
  Counter longest_save_ms;  ///< Of any such batch, single save or load.
  Counter followed_hints;   ///< See lockstep::Prefetch.

 private:
  void count(const Actor& actor, std::uint64_t times);
  void count_trap(const Application::Dispatch& dispatch, const Delivery& delivery);
  [[nodiscard]] std::uint64_t invocations(const ActorType& type, std::uint32_t message_type, bool is_outcome);

  const Application& application_;
  std::span<const ActorType> types_;
  std::vector<ActorTypeMetrics> by_type_;
  const Application::Dispatch* first_dispatch_ = nullptr;  // The first entry of the table that is not empty.
  DispatchMetrics* by_dispatch_ = nullptr;                 // Parallel to the table, from that entry on.
  std::vector<DispatchMetrics> dispatch_storage_;
};

}  // namespace lockstep
