// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Watches one invocation of a replay, to find the code that writes the values in which two nodes differ.

#include <functional>

#include "replay/divergence/value_differences.hpp"
#include "replay/history/replayer.hpp"

namespace lockstep {

/// Callback that picks the handler call to examine. Returns the values whose writes should be traced during that call,
/// or null to be asked again before the next handler.
using ChooseValues = std::function<ValueDifferences*(const InvocationId&, const Actor&, const Delivery&)>;

/// Finds the source lines that write selected values. Replays through `batch`, and calls `choose` before the handlers
/// of that batch. For each value that `choose` returns, stores those lines in its `stores` field. The replayer must
/// have one executor. See store_watch.hpp for the side effects on the process.
[[nodiscard]] Result<void> find_stores(Replayer& replayer, std::uint64_t batch, const ChooseValues& choose);

}  // namespace lockstep
