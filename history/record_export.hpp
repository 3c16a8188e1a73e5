// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Exports the requests or the events of a range as one table, whichever releases have written it. Another release's
/// executable passes its rows in a temporary file. Blocking; not thread-safe.

#include <functional>
#include <string>

#include "history/history.hpp"
#include "replay/export/tables.hpp"

namespace lockstep {

struct RecordExport {
  std::string from = "start";  ///< The first and the last position to include.
  std::string to = "end";
  std::string stream = {};  ///< See export_events(). Empty for the requests.
  std::function<void(std::uint64_t seq)> on_progress = {};
};

/// Lists every request of the range. One that cannot be replayed has the outcome `unknown`, and its events are omitted.
/// In a break, the column `told` has the recorded reply, or `unknown`. Does not call sink.finish().
[[nodiscard]] Result<Verification> export_records(History& history, const RecordExport& wanted, TableSink& sink);

}  // namespace lockstep
