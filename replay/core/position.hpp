// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A Position is a point in the execution of a journal (docs/guides/debugging.md, "Positions").
///
/// At sequence number N, the requests up to N have run and no later request has. If N ends its batch, the batch is
/// complete. Otherwise the messages that actors sent during the batch have not been delivered yet. The node was in the
/// same state at that point.

#include <cstdint>
#include <nlohmann/json_fwd.hpp>
#include <optional>
#include <string>
#include <string_view>

#include "journal/format/batch.hpp"

namespace lockstep {

struct Position {
  std::uint64_t batch = 0;
  std::uint64_t seq = 0;  ///< The last record that has run. For an invocation, the last record of its batch.
  std::int64_t time_ns = 0;
  bool ends_batch = true;
  std::optional<InvocationId> invocation = {};  ///< If set, the position directly follows this invocation.

  [[nodiscard]] static Position after(const JournalPosition& end) { return {end.index, end.seq, end.time_ns}; }
  /// Returns the last batch that is complete at this position.
  [[nodiscard]] std::uint64_t completed_batch() const { return ends_batch ? batch : batch - 1; }
  /// Returns text such as "seq 17 (batch 4, 2026-01-07T10:36:02.118197000Z)".
  [[nodiscard]] std::string text() const;

  friend bool operator==(const Position&, const Position&) = default;
};

void to_json(nlohmann::json& out, const HistoryBreak& found);
void from_json(const nlohmann::json& in, HistoryBreak& found);
void to_json(nlohmann::json& out, const Position& position);

/// Parses an RFC 3339 timestamp into Unix nanoseconds. The seconds are optional, and the default zone is UTC.
/// A date without a time means 00:00 UTC on that day.
[[nodiscard]] std::optional<std::int64_t> parse_timestamp(std::string_view text);

}  // namespace lockstep
