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
  const CallType& require_call(std::uint32_t actor_type, std::uint32_t request_type) const;
  [[nodiscard]] std::string old_name(std::uint32_t id) const;

  /// Returns the scratch arena, in which each actor's new state is built. It is preallocated, so it never has to grow.
  ArenaMemory grow(std::uint32_t, std::uint64_t) override {
    return {scratch_.bytes(), &unused_sum_, unused_pages_.data()};
  }

  const Manifest& old_;
  const Application& application_;
  HandlerEnvironment environment_;
  MigrationGuard guard_{application_};
  std::map<std::uint32_t, OldActorType> types_;
  Region scratch_;
  std::size_t scratch_used_bytes_ = 0;
  HashSum unused_sum_ = 0;
  GrowingArray<PageHash> unused_pages_;
  Arena arena_{UndoLog::min_budget_bytes};
};

}  // namespace lockstep
