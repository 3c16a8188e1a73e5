// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Writes the hash log, the idle hashes and the crash markers on a separate thread, so that a stalled file system
/// blocks no agent. Construct it before the agents' threads start, and destroy it after they have stopped.

#include <optional>

#include "runtime/core/periodic_thread.hpp"
#include "server/state_machine.hpp"

namespace lockstep {

class FileSaver {
 public:
  FileSaver(const NodeEnvironment& env, StateMachine& state, IdleHashes& idle_hashes);
  /// Writes everything that is still pending.
  ~FileSaver();
  FileSaver(const FileSaver&) = delete;
  FileSaver& operator=(const FileSaver&) = delete;

 private:
  void save();

  CheckpointAgent& checkpoints_;
  IdleHashes& idle_hashes_;
  CrashMarkers& markers_;
  std::optional<PeriodicThread> thread_;
};

}  // namespace lockstep
