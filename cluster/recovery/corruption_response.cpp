// SPDX-License-Identifier: Apache-2.0
#include "cluster/recovery/corruption_response.hpp"

#include <algorithm>

#include "base/log.hpp"
#include "cluster/recovery/batch_frames.hpp"
#include "lockstep/detail/assert.hpp"

namespace lockstep::cluster {

void CorruptionResponse::poll() {
  if (options_.alarm == nullptr || !options_.alarm->is_raised() || context_.state.has_ended()) return;

  switch (stage_) {
    case Stage::intact:
      return begin();
    case Stage::handing_over:
      return hand_over();
    case Stage::exposed:
      return await_fence();
  }
}

void CorruptionResponse::begin() {
  constexpr std::uint64_t election_timeouts = 5;
  stage_ = Stage::handing_over;
  context_.has_corrupt_memory = true;
  earlier_commit_limit_ = context_.commit_limit;
  context_.commit_limit = std::min(context_.commit_limit, context_.pool.committed().read());

  if (context_.is_sole_voter()) return;
  deadline_ms_ = context_.state.now_ms() + election_timeouts * options_.election_ms;
  if (context_.engine.status().role == consensus::Role::leader) transfer_.request();
}

void CorruptionResponse::hand_over() {
  constexpr std::uint64_t max_exposure_ms = 10'000;
  LOCKSTEP_ASSERT(!context_.leadership.sequencing.load(std::memory_order_relaxed),
                  "a node with corrupt memory must not accept requests");

  if (!is_replaced()) {
    if (context_.state.now_ms() < deadline_ms_ || !options_.has_room_for_copy()) return;
    has_only_copy_ = true;
    return context_.state.request_reopening();
  }
  if (!options_.has_earlier_fault || progress_.do_peers_share_memory_fault()) return context_.state.request_reopening();

  log(LogLevel::error, "cluster",
      "this host has corrupted the state before, so the member does not rebuild it, and will be fenced");
  stage_ = Stage::exposed;
  deadline_ms_ = context_.state.now_ms() + max_exposure_ms;
  options_.alarm->expose();
  context_.commit_limit = earlier_commit_limit_;
}

/// An idle leader appends no checkpoint by itself.
void CorruptionResponse::await_fence() {
  constexpr std::uint64_t request_interval_ms = 1000;
  const std::uint64_t now_ms = context_.state.now_ms();
  if (now_ms >= deadline_ms_) {
    has_only_copy_ = !is_replaced();
    return context_.state.request_reopening();
  }
  if (now_ms < next_request_ms_ || !is_replaced()) return;

  next_request_ms_ = now_ms + request_interval_ms;
  context_.peers.send(context_.engine.status().leader, PeerFrameKind::batch_fetch,
                      object_bytes(BatchFetch{.first = 1, .flags = batch_fetch_checkpoint}));
}

bool CorruptionResponse::is_replaced() const {
  const consensus::NodeId leader = context_.engine.status().leader;
  return leader != 0 && leader != context_.self && context_.peers.is_connected(leader) &&
         !context_.agreement.is_log_only(leader);
}

}  // namespace lockstep::cluster
