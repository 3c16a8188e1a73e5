// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Saves the hosted objects of one executor (lockstep/hosted.hpp), and watches their rebuilds.
///
/// A save is a step of its own. It follows the commit of the handler that has made it due, inside that handler's
/// invocation. No handler therefore sees its object replaced, and handler_write_bytes does not limit a save. The step
/// writes the saved form, drops the changes, and constructs the next object. If any part traps, the step is undone. The
/// state thus never holds a saved form that the constructor has rejected.
///
/// Executor thread only, except as RebuildObserver states.

#include <cstdint>
#include <string>

#include "base/error.hpp"
#include "lockstep/detail/hosted_type.hpp"
#include "runtime/executor/shard.hpp"

namespace lockstep {

class ActorHost;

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

 private:
  [[nodiscard]] Result<void> save_field(const ActorType& type, const detail::HostedField& field, Selection selection);
  [[nodiscard]] TrapKind replace_saved_form(const Actor& actor, const detail::HostedField& field);
  void check_room(const Actor& actor, const detail::HostedField& field, const ArenaHeader& before);
  void before_rebuild(const detail::Rebuild& rebuild) override;
  void after_rebuild(const detail::Rebuild& rebuild) override;

  ActorHost& host_;
  Arena arena_{Arena::unlimited_undo_bytes, /*is_preallocated=*/false};
  std::uint64_t large_saves_ = 0;
};

}  // namespace lockstep
