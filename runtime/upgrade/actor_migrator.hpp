// SPDX-License-Identifier: Apache-2.0
#pragma once

/// ActorMigrator converts the arenas of a snapshot to a new release, one at a time. The conversion of an arena does not
/// depend on any other arena. Not thread-safe; use one migrator per thread.

#include <map>
#include <optional>

#include "base/error.hpp"
#include "journal/format/snapshot_format.hpp"
#include "lockstep/detail/conversion_plan.hpp"
#include "lockstep/upgrade_plan.hpp"
#include "runtime/executor/handler_environment.hpp"
#include "runtime/memory/growing_buffer.hpp"
#include "runtime/memory/region.hpp"
#include "runtime/upgrade/migration_guard.hpp"

namespace lockstep {

class ActorMigrator final : private ArenaOwner {
 public:
  /// Prepares to convert actors from the release that `old` describes to `application`. Both must outlive the migrator.
  /// Requires plan.is_compatible().
  ActorMigrator(const Manifest& old, const Application& application, const UpgradePlan& plan,
                const HashSecret& hash_secret);

  /// Converts `image`, the used bytes of one arena, and updates the size and digest in `entry`. Returns either `image`,
  /// possibly modified in place, or a buffer that is valid until the next call. The result is empty if the new release
  /// has removed the actor type. Fails if a stored timer, call or deferred message has no handler. The migrator is
  /// unusable after an error.
  [[nodiscard]] Result<std::span<const std::byte>> migrate(SnapshotArena& entry, std::span<std::byte> image);

 private:
  struct OldActorType {
    std::string_view name;
    const StateDescriptor* state = nullptr;
    const ActorType* now = nullptr;                     ///< The type in the new release, or null if it was removed.
    std::optional<detail::ConversionPlan> conversions;  ///< Set if the actors' state must be converted.
  };

  // These functions throw on failure. migrate() catches the exception and returns it as an error.
  std::span<const std::byte> migrate_actor(OldActorType& type, SnapshotArena& entry, std::span<std::byte> image);
  std::span<const std::byte> rebuild(OldActorType& type, const SnapshotArena& entry, std::span<const std::byte> image);
  void check_timers(std::uint32_t actor_type, std::span<const std::byte> image) const;
  void check_deferred(std::span<const std::byte> image) const;
  void require_handler(std::uint32_t actor_type, std::uint32_t message_type, const char* holder) const;
  void require_call(std::uint32_t actor_type, std::uint32_t request_type) const;
  [[nodiscard]] std::string old_name(std::uint32_t id) const;

  // ArenaOwner functions for the scratch arena, in which each actor's new state is built. That arena is preallocated,
  // so grow() has nothing to do. It is always hashed in full, so mark_dirty() simply marks the whole page.
  void mark_dirty(std::uint32_t, std::uint64_t page, std::uint64_t) override { pages_[page].dirty_lines = UINT64_MAX; }
  ArenaMemory grow(std::uint32_t, std::uint64_t) override { return {scratch_.bytes(), pages_.data()}; }

  const Manifest& old_;
  const Application& application_;
  HandlerEnvironment environment_;
  MigrationGuard guard_{application_};
  std::map<std::uint32_t, OldActorType> types_;
  Region scratch_;
  std::size_t scratch_used_bytes_ = 0;
  GrowingArray<PageState> pages_;
  std::vector<std::byte> unused_undo_log_{WriteBarrier::min_log_bytes};
  WriteBarrier barrier_{unused_undo_log_};
  Arena arena_{barrier_, *this};
};

}  // namespace lockstep
