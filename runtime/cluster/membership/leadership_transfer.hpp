// SPDX-License-Identifier: Apache-2.0
#pragma once

/// LeadershipTransfer records requests to give up leadership and chooses the target. A request made on a follower takes
/// effect if that node later becomes leader. Only request() and is_requested() are thread-safe.

#include <atomic>
#include <cstdint>
#include <set>

#include "runtime/cluster/context.hpp"

namespace lockstep::cluster {

class LeadershipTransfer {
 public:
  explicit LeadershipTransfer(Context& context) : context_(context) {}

  void request() { requested_.store(true, std::memory_order_relaxed); }
  /// Clears the request. The caller must first publish a Raft status that shows the transfer in progress. Otherwise
  /// another thread could see neither a request nor a transfer, and conclude that the transfer has ended.
  void clear_request() { requested_.store(false, std::memory_order_release); }
  [[nodiscard]] bool is_requested() const { return requested_.load(std::memory_order_acquire); }

  /// Starts a transfer to `node`, or to the best candidate if `node` is 0. Adds engine actions to `update`.
  [[nodiscard]] Result<void> start(std::uint64_t now_ms, consensus::NodeId node, consensus::Update& update);

 private:
  [[nodiscard]] consensus::NodeId next_target();

  Context& context_;
  std::atomic<bool> requested_{false};  // Release in clear_request(), acquire in is_requested().
  std::set<consensus::NodeId> tried_;   ///< Targets already tried. Cleared once every candidate was tried.
};

}  // namespace lockstep::cluster
