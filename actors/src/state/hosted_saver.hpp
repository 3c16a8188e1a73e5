// SPDX-License-Identifier: Apache-2.0
#pragma once

/// HostedSaver makes the bytes of a saved form depend only on its values. The class's save() fills a temporary arena,
/// and each container is then built again in the actor's arena. The order of insertions, the spare capacity and the
/// temporary containers of save() therefore do not reach the state hash. Not thread-safe.

#include <cstddef>
#include <cstdint>
#include <vector>

#include "actors/src/state/conversion_plan.hpp"
#include "lockstep/detail/arena.hpp"
#include "lockstep/detail/hosted_type.hpp"

namespace lockstep::detail {

/// Runs one save. A trap can skip destructors (trap_landing.hpp), so this object must outlive the TrapLanding.
class HostedSaver final : private ArenaOwner {
 public:
  /// Prepares a save into the current arena, and gives the temporary arena the same limits. `expected_bytes` estimates
  /// the size of the saved form, and affects only the speed.
  HostedSaver(const HostedType& type, std::uint64_t expected_bytes);
  /// Makes the actor's arena current again.
  ~HostedSaver() { Arena::set_current(&target_); }
  HostedSaver(const HostedSaver&) = delete;
  HostedSaver& operator=(const HostedSaver&) = delete;

  /// Replaces the saved form in `field`. Returns the arena memory that the new one has allocated. The step must be
  /// undone after an exception, or if pending_trap() then reports a failure.
  std::uint64_t save(const void* object, std::byte* field);

 private:
  ArenaMemory grow(std::uint32_t index, std::uint64_t bytes) override;

  const HostedType& type_;
  const std::vector<Conversion> conversions_;
  Arena& target_ = Arena::current();
  Overflow memory_;  // The contiguous part of `temporary_`.
  Arena temporary_{Arena::unlimited_undo_bytes, /*is_preallocated=*/false};
};

}  // namespace lockstep::detail
