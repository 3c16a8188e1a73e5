// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A WriteObserver is notified of the bytes in an actor's memory that a handler may change. The ArenaHeader and the
/// actor struct (the range passed to Arena::begin_step()) are not reported. Rolling back a handler needs no further
/// notification, because it only restores bytes that the handler changed.

#include <cstdint>

namespace lockstep {

class Arena;

enum class WriteEvent {
  declare,   ///< The handler may write to the range until a `release` event or until the handler ends.
  inspect,   ///< The allocator is about to read or zero the range.
  preserve,  ///< The range is read-only, but is saved so that a faulty write to it can be rolled back.
  release,   ///< The range no longer holds an element. It must not change until the next `declare` event.
};

class WriteObserver {
 public:
  /// Reports `event` for the arena range [offset, offset + bytes), which lies within one allocation. Must not throw.
  virtual void on_write_event(const Arena& arena, WriteEvent event, std::uint64_t offset, std::uint64_t bytes) = 0;

 protected:
  ~WriteObserver() = default;
};

}  // namespace lockstep
