// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Lists what has happened to a history, apart from its requests. `info` prints the list, and the console draws it.
/// Blocking; not thread-safe.

#include <cstdint>
#include <nlohmann/json_fwd.hpp>
#include <optional>
#include <string>
#include <vector>

#include "backup/backup.hpp"
#include "history/history.hpp"
#include "journal/format/operator_name.hpp"

namespace lockstep {

struct HistoryEvent {
  enum class Kind : std::uint8_t { gap, release, skip, history_break };

  Kind kind = Kind::gap;
  std::uint64_t first_seq = 0;  ///< For a release, both are those of its activation.
  std::uint64_t last_seq = 0;
  std::int64_t time_ns = 0;  ///< Of its start, or 0 if that is unknown.
  std::string text = {};     ///< A sentence for people.
  std::uint32_t release = 0;
  std::string invocation = {};  ///< Of a skip.
  OperatorName ordered_by = {};

  /// Returns a line for `info`.
  [[nodiscard]] std::string line() const;
};
void to_json(nlohmann::json& out, const HistoryEvent& event);

/// Both functions return the events oldest first. The second reads only the listing.
[[nodiscard]] Result<std::vector<HistoryEvent>> list_events(History& history);
[[nodiscard]] std::vector<HistoryEvent> list_events(const Backup& backup);

}  // namespace lockstep
