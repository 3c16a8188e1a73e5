// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A WriteObserver is notified of the bytes in an actor's memory that a handler may change. The ArenaHeader and the
/// range passed to Arena::begin_step() are not reported. A rollback changes only bytes reported for the same handler.

#include <cstdint>

namespace lockstep {

class Arena;

enum class WriteEvent {
  declare,   ///< The handler may write to the range until a `release` event or until the handler ends.
  inspect,   ///< The allocator is about to read or zero the range.
  preserve,  ///< The range must not change, but a rollback restores it if it does.
  release,   ///< The range no longer holds an element. It must not change until the next `declare` event.
};

class WriteObserver {
 public:
  /// The range of `bytes` at arena offset `offset` is within one block. Must not throw.
  virtual void on_write_event(const Arena& arena, WriteEvent event, std::uint64_t offset, std::uint64_t bytes) = 0;

 protected:
  ~WriteObserver() = default;
};

}  // namespace lockstep
