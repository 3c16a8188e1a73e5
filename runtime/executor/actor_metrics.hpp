// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Counts the messages, traps, actors and memory of each actor type on one executor, and logs a warning before an arena
/// fills. The counters are updated as actors change, so reading them does not scan the actors. They are not part of the
/// state hash.
///
/// Executor thread only, except that any thread may read the counters.

#include <array>
#include <bit>
#include <cstdint>
#include <span>
#include <vector>

#include "base/metrics.hpp"
#include "runtime/executor/shard.hpp"

namespace lockstep {

struct alignas(64) ActorTypeMetrics {
  Counter messages_total;
  Counter queries_total;
  Counter traps_total;
  Counter actors;
  Counter used_bytes;  ///< Total size of the arenas, including freed blocks.
  Counter live_bytes;  ///< Total size of the blocks in use.
  /// Histogram of how close the actors are to their memory limit (`arena_bytes`). Element p counts the actors at p%,
  /// rounded down. An actor's usage includes the space needed to double its largest container.
  std::array<Counter, 101> by_percent;
  /// Highest fullness, in percent, already checked for a warning, so that no warning repeats. Executor thread only.
  std::uint64_t warned_percent = 100;

  [[nodiscard]] std::uint64_t fullest_percent() const;
};

/// The sizes of an arena at one time.
struct ArenaUse {
  explicit ArenaUse(const ArenaHeader& header)
      : used_bytes(header.high_water_bytes), live_bytes(header.allocated_bytes), has_few_blocks(header.blocks <= 16) {}
  bool operator==(const ArenaUse&) const = default;
  /// Rounds `live_bytes` down by less than 0.1% of the capacity, so that most steps do not change the result.
  [[nodiscard]] ArenaUse rounded(const ActorType& type) const {
    ArenaUse use = *this;
    use.live_bytes &= -std::bit_floor(type.arena_bytes / 1024 | 1U);
    return use;
  }

  std::uint64_t used_bytes;
  std::uint64_t live_bytes;
  bool has_few_blocks;
};

class ActorMetrics {
 public:
  explicit ActorMetrics(std::span<const ActorType> types) : types_(types), by_type_(types.size()) {}

  /// Returns the metrics of an actor type. `type` must refer to an element of the span given to the constructor.
  [[nodiscard]] ActorTypeMetrics& of(const ActorType& type) {
    return by_type_[static_cast<std::size_t>(&type - types_.data())];
  }

  void add(const Actor& actor) { count(actor, 1); }
  void remove(const Actor& actor) { count(actor, UINT64_MAX); }
  /// Updates the memory metrics after the actor may have grown or shrunk. `before` is its earlier usage.
  void update(const Actor& actor, const ArenaUse& before) {
    ActorTypeMetrics& type = of(*actor.type);
    const ArenaHeader& after = actor.arena->header();
    type.live_bytes.add(after.allocated_bytes - before.live_bytes);
    type.used_bytes.add(after.high_water_bytes - before.used_bytes);
    // An actor's estimated usage is at most three times its size, so most actors stay below 1%.
    if (300 * after.high_water_bytes < actor.type->arena_bytes) return;
    if (ArenaUse(after).rounded(*actor.type) != before.rounded(*actor.type)) update_percent(actor, before);
  }
  /// Enables the warnings that an arena is filling up. Resets the message counts to exclude the replay at startup.
  void start_serving();
  /// Returns the number of messages delivered to actors of all types.
  [[nodiscard]] std::uint64_t messages() const;

  /// The size of this executor's part of a snapshot, and the memory used by the actors of its fullest shard. Both are
  /// updated whenever the state is hashed.
  Counter state_bytes;
  Counter fullest_shard_bytes;

 private:
  void count(const Actor& actor, std::uint64_t times);
  void update_percent(const Actor& actor, const ArenaUse& before);

  std::span<const ActorType> types_;
  std::vector<ActorTypeMetrics> by_type_;
};

}  // namespace lockstep
