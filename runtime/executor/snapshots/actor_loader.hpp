// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <cstdint>

#include "lockstep/address.hpp"

namespace lockstep {

/// Brings the stored actors of a replay (runtime/memory/shard_memory.hpp) into its executors when they are first
/// needed. Each function passes the matching actors that are still stored to load_actor() (snapshot_load.hpp), and may
/// be called during a handler. After a failure, the loader has halted all executors. They must share one thread.
class ActorLoader {
 public:
  virtual void load(const Address& actor) = 0;
  virtual void load_arena(std::uint32_t shard, std::uint32_t index) = 0;
  virtual void load_type(std::uint32_t actor_type) = 0;
  /// Loads the actors with a timer that is due at `now_ns`, and those that wait for upgraded().
  virtual void load_due(std::int64_t now_ns) = 0;
  /// Loads the actors with a timer that awaits the end of `session`.
  virtual void load_awaiting(std::uint64_t session) = 0;
  [[nodiscard]] virtual bool has_failed() const = 0;

 protected:
  ~ActorLoader() = default;
};

}  // namespace lockstep
