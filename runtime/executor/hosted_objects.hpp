// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Saves the hosted objects of one executor (lockstep/hosted.hpp), and watches their rebuilds.
///
/// A save is a step of its own. It follows the commit of the handler that has made it due, inside that handler's
/// invocation. No handler therefore sees its object replaced, and handler_write_bytes does not limit a save. The step
/// writes the saved form, drops the changes, and constructs the next object. If any part traps, the step is undone. The
/// state thus never holds a saved form that the constructor has rejected.
///
/// A rebuild that differs from the original run is a divergence: the object that clients saw is lost. The executor of a
/// serving node then releases no result and finishes no batch, so no client, hash or snapshot sees the wrong object.
/// Any other executor continues, and its owner asks for difference().
///
/// Executor thread only, except as RebuildObserver states.

#include <atomic>
#include <cstdint>
#include <string>

#include "base/error.hpp"
#include "lockstep/detail/hosted_type.hpp"
#include "runtime/executor/rebuild_difference.hpp"
#include "runtime/executor/shard.hpp"

namespace lockstep {

class ActorHost;
class Executor;

class HostedObjects final : private detail::RebuildObserver {
 public:
  enum class Selection : bool {
    due,      ///< The objects for which HostedType::is_due().
    changed,  ///< The objects that have any change. Their saves may exceed shard_memory_bytes.
  };

  /// The shards of `host` must exist.
  explicit HostedObjects(ActorHost& host);
  HostedObjects(const HostedObjects&) = delete;
  HostedObjects& operator=(const HostedObjects&) = delete;

  /// Saves objects of an actor that has no open step, and attaches its handle again. Returns the last failure, which is
  /// also logged and counted. A failure is the same on every node.
  Result<void> save(const Actor& actor, Selection selection);

  /// Call once, before the first batch.
  void connect(Executor& executor) { executor_ = &executor; }
  /// Makes a difference stop the executor, and enables the warnings about rebuilds.
  void start_serving() { is_serving_ = true; }
  /// Rebuilds each object that has changes and is not current. Call between batches.
  void rebuild_changed();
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
  [[nodiscard]] TrapKind replace_saved_form(const Actor& actor, const detail::HostedField& field);
  void check_room(const Actor& actor, const detail::HostedField& field, const ArenaHeader& before);
  void before_rebuild(const detail::Rebuild& rebuild) override;
  void after_rebuild(const detail::Rebuild& rebuild) override;
  void count_object(int change) override;
  void count_rebuild(const detail::Rebuild& rebuild);
  void note_difference(const detail::Rebuild& rebuild);

  ActorHost& host_;
  Arena arena_{Arena::unlimited_undo_bytes, /*is_preallocated=*/false};
  std::uint64_t large_saves_ = 0;
  Executor* executor_ = nullptr;
  bool is_serving_ = false;
  bool accepts_differences_ = false;
  std::atomic<bool> has_difference_{false};
  RebuildDifference difference_;
  bool has_freed_ = false;          // Since the last release of memory.
  std::uint64_t shrunk_bytes_ = 0;  // How far the saved forms are below their peak since then.
  std::int64_t next_release_ns_ = 0;
};

}  // namespace lockstep
