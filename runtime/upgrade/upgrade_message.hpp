// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The messages of an online upgrade. Members exchange them in peer frames, and the next release's executable prints
/// one as the result of a migration. The encoding is an UpgradeMessageHeader and a payload. All functions are pure.

#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "runtime/core/upgrade_record.hpp"

namespace lockstep {

enum class UpgradeStep : std::uint32_t {
  // Orders from the leader. They have no payload.
  rehearse = 1,
  migrate = 2,
  cancel = 3,
  // Reports to the leader.
  rehearsed = 4,        ///< The payload is an UpgradeRecord, whose `reason` holds the plan.
  migrated = 5,         ///< The payload is an UpgradeRecord with both roots.
  failed = 6,           ///< The payload is the text of the error.
  snapshot_needed = 7,  ///< A new member cannot execute the start of the log, which belongs to another release.
};

struct UpgradeMessageHeader {
  std::uint32_t version = 1;
  UpgradeStep step = UpgradeStep::failed;
  std::uint64_t attempt = 0;       ///< Identifies one run of the `upgrade` command.
  std::uint64_t frozen_batch = 0;  ///< Index of the freeze record, or 0 during the rehearsal.
  std::uint32_t release = 0;       ///< The number of the next release.
  std::uint32_t pause_ms = 0;      ///< In an order, the longest pause allowed. In a report, the expected pause.
};
static_assert(sizeof(UpgradeMessageHeader) == 32 && offsetof(UpgradeMessageHeader, attempt) == 8);
static_assert(offsetof(UpgradeMessageHeader, frozen_batch) == 16 && offsetof(UpgradeMessageHeader, pause_ms) == 28);

struct UpgradeMessage {
  UpgradeMessageHeader header = {};
  UpgradeRecord record = {};  ///< A `failed` report uses only `reason`.

  [[nodiscard]] bool is_order() const { return header.step <= UpgradeStep::cancel; }
};

/// Returns a `failed` report.
[[nodiscard]] UpgradeMessage upgrade_failure(std::string reason);

/// Truncates a text of more than 32 KiB.
[[nodiscard]] std::vector<std::byte> encode(const UpgradeMessage& message);
/// Reads and validates untrusted, 16-byte aligned bytes.
[[nodiscard]] Result<UpgradeMessage> decode_upgrade_message(std::span<const std::byte> bytes);

}  // namespace lockstep
