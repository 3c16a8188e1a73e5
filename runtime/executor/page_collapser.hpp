// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Gives huge pages to the large arenas that a live upgrade has left in shared memory. Copying them during the upgrade
/// would lengthen its pause. The kernel instead replaces one huge page's worth at a time, in place, so the work needs
/// no spare memory and never changes the state. Executor thread only.

#include <cstddef>
#include <cstdint>
#include <vector>

#include "runtime/executor/actor_host.hpp"

namespace lockstep {

class PageCollapser {
 public:
  /// Lists the arenas of `host` that lack huge pages. `host` must outlive this object.
  explicit PageCollapser(ActorHost& host);

  /// Makes one huge page, and logs the result after the last. Returns false if none was left to make.
  bool step();

 private:
  struct Pending {
    std::uint32_t shard;
    Address actor;
  };

  ActorHost& host_;
  std::vector<Pending> pending_;  // The last arena is in progress.
  std::size_t next_page_ = 0;
  int attempts_ = 0;  // For next_page_.
  std::uint64_t collapsed_pages_ = 0;
  std::uint64_t failed_pages_ = 0;
  int last_error_ = 0;
};

}  // namespace lockstep
