// SPDX-License-Identifier: Apache-2.0
#pragma once

/// ActorReader lets a handler or a query read another actor, and keeps that actor unchanged. The actor must have no
/// open step. Not thread-safe.

#include <cstddef>
#include <cstdint>
#include <optional>

#include "lockstep/detail/actor_header.hpp"
#include "lockstep/detail/uninterruptible.hpp"
#include "runtime/memory/shard_memory.hpp"

namespace lockstep {

class ActorReader {
 public:
  /// The undo log holds only `mutable` members, so it is usually empty.
  explicit ActorReader(std::size_t undo_budget_bytes) : arena_(undo_budget_bytes, /*is_preallocated=*/false) {}

  [[nodiscard]] bool is_open() const { return step_.has_value(); }
  /// Returns the handle that the last open() has attached.
  [[nodiscard]] const Arena& arena() const { return arena_; }
  /// Returns the struct of the actor that has arena `index`. Containers use that arena until close().
  [[nodiscard]] const std::byte* open(ShardMemory& memory, std::uint32_t index) {
    const detail::Uninterruptible section;
    memory.attach(arena_, index);
    step_.emplace(arena_);
    return arena_.first_block_data() + sizeof(ActorHeader);
  }
  /// Does nothing if no actor is open.
  void close() {
    if (!is_open()) return;
    const detail::Uninterruptible section;
    step_.reset();
    arena_.undo();
  }

 private:
  Arena arena_;
  std::optional<QueryStep> step_;  // Not on the reader's stack, which a timeout or a null dereference abandons.
};

}  // namespace lockstep
