// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The journal records of an upgrade. Each is alone in its batch, and no handler or timer runs in that batch.
///
///     ... | freeze | no-ops of new leaders | activate | batches of the new release ...
///     ... | freeze | no-ops of new leaders | abandon  | batches of the old release ...
///
/// A freeze record pauses requests so that the state can be migrated. Its batch saves all hosted objects, and is always
/// a checkpoint. An activate record switches to the new release, and an abandon record resumes the old one. No
/// executor runs an activate record: the old release stops before it, and the new release starts after it with the
/// migrated state. The upgrade of a stopped node needs no freeze record. All functions are pure.

#include <array>
#include <string>
#include <vector>

#include "journal/format/batch.hpp"
#include "runtime/core/genesis.hpp"

namespace lockstep {

/// The payload of the journal records that start (freeze), complete (activate) or cancel (abandon) an upgrade.
struct UpgradeRecord {
  using Build = std::array<std::uint8_t, 16>;  ///< Prefix of a GNU build ID, or zero if unknown.

  Genesis from = {};
  Genesis to = {};  ///< The new release's settings, as built by next_release().
  Build old_build = {};
  Build new_build = {};
  Digest old_root = {};     ///< State hash before the migration. Only in an activate record.
  Digest new_root = {};     ///< State hash after the migration. Only in an activate record.
  std::string reason = {};  ///< Why the upgrade was cancelled. In the journal, only an abandon record has it.

  friend bool operator==(const UpgradeRecord&, const UpgradeRecord&) = default;
};

/// Encodes a lockstep.control.Upgrade FlatBuffer.
[[nodiscard]] std::vector<std::byte> encode(const UpgradeRecord& record);
/// Reads and validates an untrusted, 16-byte aligned record payload.
[[nodiscard]] Result<UpgradeRecord> decode_upgrade(std::span<const std::byte> payload);

/// The journal record that activates a new release, and its position in the journal.
struct Activation : UpgradeRecord {
  JournalPosition position = {};  ///< The end of the record's batch.
  OperatorName ordered_by = {};
};
/// Decodes the record in `batch` that activates a new release. Returns nullopt if the batch has no such record.
[[nodiscard]] Result<std::optional<Activation>> activation_in(const BatchView& batch);

/// Builds the settings that will replace `current` after an upgrade. The release number increases by 1, or to
/// `declared_release` if that is higher. Fails if `limits` are invalid. Whether an upgrade may change them is checked
/// separately, by plan_upgrade().
[[nodiscard]] Result<Genesis> next_release(const Genesis& current, const Limits& limits, std::uint64_t application,
                                           std::uint32_t declared_release, std::uint64_t frozen_batch);

}  // namespace lockstep
