// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Writes two files on a separate thread: the hash log and the record of handler crashes.
/// A stalled file system therefore does not block the node's other threads. Construct this object before those threads
/// start, and destroy it after they have stopped.

#include <optional>

#include "runtime/core/periodic_thread.hpp"
#include "server/startup/state_machine.hpp"

namespace lockstep {

class FileSaver {
 public:
  FileSaver(const NodeEnvironment& env, StateMachine& state);
  /// Writes everything that is still pending.
  ~FileSaver();
  FileSaver(const FileSaver&) = delete;
  FileSaver& operator=(const FileSaver&) = delete;

 private:
  void save();

  CheckpointAgent& checkpoints_;
  CrashMarkers& markers_;
  std::optional<PeriodicThread> thread_;
};

}  // namespace lockstep
