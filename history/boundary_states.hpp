// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Passes states and facts from the executable of one release to that of another. The states are snapshots in a shared
/// directory. The internal commands `replay boundary` and `replay timer-origin` do the work of the other executable.
/// Blocking; not thread-safe.

#include <memory>
#include <nlohmann/json_fwd.hpp>
#include <optional>
#include <string>

#include "history/history.hpp"
#include "replay/debugger/state_source.hpp"
#include "replay/debugger/timer_origin.hpp"

namespace lockstep {

// These functions save a state of `release`, which `application` must run, in the directory `shared`. `whole` must
// cover all releases.

/// Migrates the last state of the previous release, which must be in `shared` or in the data directory.
[[nodiscard]] Result<void> save_first_state(const DataDirectory& whole, const Release& release,
                                            const Application& application, const std::string& shared,
                                            StateProof proof);
[[nodiscard]] Result<void> save_last_state(const DataDirectory& whole, const Release& release,
                                           const Application& application, const std::string& shared, StateProof proof);
/// `position` must end a batch. Also saves the current form of the hosted objects.
[[nodiscard]] Result<void> save_state_at(const DataDirectory& whole, const Position& position,
                                         const Application& application, const std::string& shared);

/// Like open_state(), but has the executable of another release compute the state if necessary. In that case,
/// `position` must end a batch.
[[nodiscard]] Result<std::unique_ptr<StateSource>> open_state_of_any_release(History& history,
                                                                             const StateAccess& access,
                                                                             const Position& position);

/// Finds the origin of a timer that was pending when release `later` began. Runs the executables of the earlier
/// releases, newest first. Returns nullopt if an executable or a part of the journal is missing.
[[nodiscard]] std::optional<TimerOrigin> find_earlier_timer_origin(History& history, const Release& later,
                                                                   const TimerName& timer);
/// Does the work of such an executable, and returns its output.
[[nodiscard]] Result<nlohmann::json> report_timer_origin(History& history, const TimerName& timer);

}  // namespace lockstep
