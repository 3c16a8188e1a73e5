// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Gives ordinary memory to the arenas that a live upgrade has left in shared memory. Copying them during the upgrade
/// would lengthen its pause.
///
/// * A large arena gets huge pages. The kernel replaces one huge page's worth at a time, in place.
/// * A small arena moves to the heap, where its memory can be reused after it grows or stops.
///
/// The work needs no spare memory and never changes the state. Executor thread only, between handlers.

#include <cstddef>
#include <cstdint>
#include <vector>

#include "runtime/executor/actor_store.hpp"

namespace lockstep {

class PageCollapser {
 public:
  /// Lists the arenas of `store` that lack huge pages. `store` must outlive this object.
  explicit PageCollapser(ActorStore& store);

  /// Makes one huge page, or moves a few small arenas. Returns false if nothing was left to do.
  bool step();

 private:
  struct Pending {
    std::uint32_t shard;
    Address actor;
  };

  bool move_small_arenas();

  ActorStore& store_;
  std::vector<std::uint32_t> borrowing_shards_;  // The last shard is in progress.
  std::uint32_t next_arena_ = 0;
  bool has_moved_in_pass_ = false;
  std::vector<Pending> pending_;  // The last arena is in progress.
  std::size_t next_page_ = 0;
  int attempts_ = 0;  // For next_page_.
  std::uint64_t collapsed_pages_ = 0;
  std::uint64_t failed_pages_ = 0;
  int last_error_ = 0;
};

}  // namespace lockstep
