// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Takes a node whose memory is corrupt out of the service. The CorruptionAlarm has already stopped its output.
///
///     intact ─▶ handing over ─┬────────────────────────▶ reopens, and rebuilds its state from its disk
///                             └─▶ exposed ─┬─ timeout ─▶ the same
///                                          └───────────▶ fenced by the DivergenceMonitor
///
/// * While it hands over, the node stores and votes, but executes no further batch. The hashes at its stop therefore
///   cover all that it has answered, and the replay shows whether a wrong result has left.
/// * A node that no other leader has replaced may have the only copy of the state. It reopens only if it can keep that.
/// * A member whose host has corrupted its memory before lets its peers see the corruption, and stays fenced.
///   But if most voters have had such a fault, it is the program's, such as a query that writes. Fences would only use
///   up the members, so this one rebuilds again.
///
/// Runs on the replicator's thread.

#include <cstdint>
#include <functional>
#include <utility>

#include "cluster/context.hpp"
#include "cluster/membership/membership_changer.hpp"
#include "cluster/progress_monitor.hpp"
#include "runtime/executor/maintenance/corruption_alarm.hpp"

namespace lockstep::cluster {

class CorruptionResponse {
 public:
  struct Options {
    CorruptionAlarm* alarm = nullptr;  ///< Null disables the response.
    bool has_earlier_fault = false;
    std::uint64_t election_ms = 0;
    std::function<bool()> has_room_for_copy = {};
  };

  CorruptionResponse(Context& context, LeadershipTransfer& transfer, const ProgressMonitor& progress, Options options)
      : context_(context), transfer_(transfer), progress_(progress), options_(std::move(options)) {}

  void poll();
  /// Returns true if the node has asked to be reopened although no other leader has its state.
  [[nodiscard]] bool has_only_copy() const { return has_only_copy_; }

 private:
  enum class Stage : std::uint8_t { intact, handing_over, exposed };

  void begin();
  void hand_over();
  void await_fence();
  [[nodiscard]] bool is_replaced() const;

  Context& context_;
  LeadershipTransfer& transfer_;
  const ProgressMonitor& progress_;
  Options options_;
  Stage stage_ = Stage::intact;
  std::uint64_t deadline_ms_ = 0;
  std::uint64_t next_request_ms_ = 0;
  std::uint64_t earlier_commit_limit_ = UINT64_MAX;
  bool has_only_copy_ = false;
};

}  // namespace lockstep::cluster
