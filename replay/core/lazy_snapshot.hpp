// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Loads the actors of a snapshot file into a replay when they are first needed: for a message, a read, a timer, or to
/// take the number of an actor that has stopped. Each is read once, verified and checked for its structure.
///
/// A stored actor keeps the arena number that it has in the file, so the replay computes the hashes of the whole state.
/// Blocking; not thread-safe.

#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <vector>

#include "replay/core/snapshot_check.hpp"
#include "runtime/apply/execution.hpp"
#include "runtime/executor/shard.hpp"
#include "runtime/executor/snapshots/actor_loader.hpp"
#include "runtime/executor/snapshots/stored_actors.hpp"

namespace lockstep {

class LazySnapshot final : private ActorLoader {
 public:
  /// Restores a new `execution` from `snapshot`, whose table of contents must have wakeups. The executors may run only
  /// on the calling thread, and only while the result exists.
  [[nodiscard]] static Result<std::unique_ptr<LazySnapshot>> restore(SnapshotReader snapshot, StructureCheck structure,
                                                                     Execution& execution);

  /// Returns the error that has halted the executors, if any.
  [[nodiscard]] const Result<void>& status() const { return status_; }
  [[nodiscard]] Result<void> load_all();
  /// Loads the actors that have a timer due at this time. A failure goes to status().
  void load_due(std::int64_t now_ns) override;

  /// Visits the actors that have not been loaded.
  void for_each_stored(const std::function<void(const ActorSummary&)>& visit);
  /// Reads an actor without loading it. The result is valid until the next call, and empty if the actor is not stored.
  [[nodiscard]] Result<std::span<const std::byte>> read_stored(const Address& actor);

 private:
  struct Place {
    HostHandle host;
    std::uint32_t shard;
    std::uint32_t index;

    [[nodiscard]] bool is_stored() const { return host.shard(shard).memory.is_stored(index); }
  };

  LazySnapshot(StoredActors actors, StructureCheck structure, Execution& execution);

  void load(const Address& actor) override;
  void load_arena(std::uint32_t shard, std::uint32_t index) override;
  void load_type(std::uint32_t actor_type) override;
  void load_awaiting(std::uint64_t session) override;
  [[nodiscard]] bool has_failed() const override { return !status_; }

  [[nodiscard]] const std::vector<SnapshotArena>& entries() const { return actors_.reader().arenas(); }
  [[nodiscard]] Place place_in(std::uint32_t shard, std::uint64_t index) const;
  [[nodiscard]] Place place_of(std::size_t entry) const;
  [[nodiscard]] bool is_stored(std::size_t entry) const;
  void load_entry(std::size_t entry);
  [[nodiscard]] Result<void> read_into_host(std::size_t entry);
  void halt(Error error);

  StoredActors actors_;
  StructureCheck structure_;
  Execution& execution_;
  std::vector<std::size_t> first_entries_;   // Of each shard's actors.
  std::vector<SnapshotWakeup> by_deadline_;  // The earliest is last.
  std::vector<SnapshotWakeup> by_session_;
  Result<void> status_;
};

}  // namespace lockstep
