// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Watches one invocation of a replay, to find the code that writes the values in which two nodes differ.

#include <functional>

#include "replay/divergence/value_differences.hpp"
#include "replay/history/replayer.hpp"

namespace lockstep {

/// Called before a handler. Returns the values to watch during the handler, or null to be called for the next one.
using ChooseValues = std::function<ValueDifferences*(const InvocationId&, const Actor&, const Delivery&)>;

/// Replays through `batch`, and sets the `stores` of the values that `choose` returns within that batch. The replayer
/// must have one executor. See store_watch.hpp for the effects on the process.
[[nodiscard]] Result<void> find_stores(Replayer& replayer, std::uint64_t batch, const ChooseValues& choose);

}  // namespace lockstep
