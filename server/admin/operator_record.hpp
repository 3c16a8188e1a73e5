// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Appends an operator's decision to the journal, so that every member and every replay applies it at the same point.

#include <cstddef>
#include <functional>
#include <span>

#include "journal/format/record.hpp"
#include "lockstep/address.hpp"
#include "server/admin/admin_api.hpp"

namespace lockstep {

struct OperatorRecord {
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

}  // namespace lockstep
