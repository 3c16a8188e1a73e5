// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The replay that runs under gdb. debuggee.py controls it through one variable, lockstep_gdb_control, and a breakpoint
/// on lockstep_gdb_pause(). The lockstep library needs no debug information for this, and gdb calls no function in this
/// process.

#include "lockstep/application.hpp"
#include "replay/history/data_directory.hpp"

namespace lockstep::gdb {

/// Progress callback. Receives the sequence number that the replay has reached. Receives nullopt when the replay pauses
/// for gdb, so that a progress display can be cleared before gdb prints.
using OnProgress = std::function<void(std::optional<std::uint64_t> seq)>;

extern "C" void lockstep_gdb_pause();

/// Replays the journal on the calling thread. Call at most once in a process.
[[nodiscard]] Result<void> run_debuggee(const DataDirectory& directory, const Application& application,
                                        const OnProgress& on_progress);

}  // namespace lockstep::gdb
