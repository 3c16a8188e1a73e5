// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Appends an operator's decision to the journal, so that every member and every replay applies it at the same point.

#include <cstddef>
#include <functional>
#include <optional>
#include <span>

#include "journal/format/record.hpp"
#include "lockstep/address.hpp"
#include "server/admin/admin_api.hpp"

namespace lockstep {

struct OperatorRecord {
  OperatorName ordered_by;
  RecordKind kind;
  std::span<const std::byte> payload;
  Address actor = {};  ///< For the kinds that name one.
};

/// What has become of an OperatorRecord.
enum class RecordReceipt {
  not_leader,  ///< This node has not appended it.
  pending,     ///< It may still take effect, or be lost in a change of leader.
  done,
};

/// Appends the record, and waits until `has_taken_effect()` returns true. Without that function, it waits only until
/// the record is appended, and never returns `done`. Blocks for at most 1.5 s, and not at all in a simulation.
/// Thread-safe.
[[nodiscard]] RecordReceipt append_operator_record(const NodeView& node, const OperatorRecord& record,
                                                   const std::function<bool()>& has_taken_effect = {});

/// Appends a record without an actor on a leader that waits after a crash. Returns a batch by which it has committed,
/// or nullopt if this member does not lead or cannot confirm that within 1.5 s. Thread-safe.
[[nodiscard]] std::optional<std::uint64_t> commit_while_waiting(const NodeView& node, const OperatorRecord& record);

}  // namespace lockstep
