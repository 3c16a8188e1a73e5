// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/executor_agent.hpp"

#include <algorithm>
#include <utility>

#include "runtime/executor/evidence_recorder.hpp"

namespace lockstep {

int ExecutorAgent::do_work(const Now& now) {
  const std::uint64_t before = executor_.progress();
  const int done = execute(now);
  is_blocked_.store(executor_.has_blocked_output(), std::memory_order_relaxed);
  // Any progress counts as work, so that the threads that wait for this executor are woken.
  return done == 0 && executor_.progress() != before ? 1 : done;
}

bool ExecutorAgent::may_have_work() const {
  return pool_.executed(index_).read() != pool_.committed().read() || is_blocked_.load(std::memory_order_relaxed) ||
         executor_.has_input();
}

int ExecutorAgent::execute(const Now& now) {
  if (EvidenceRecorder* const recorder = executor_.host().recorder()) recorder->poll();
  if (now.steady_ns > next_scrub_ns()) executor_.scrubber().step(now.steady_ns);
  int done = executor_.serve_queries();
  done += executor_.serve_streams(now.steady_ns);
  const std::uint64_t committed = pool_.committed().read();
  // capture() starts a snapshot if the journal has requested an immediate one. Call it after reading `committed`, so
  // that no batch committed after that request can run before the snapshot starts.
  done += executor_.capture();
  for (int batches = 0; batches < batches_per_poll && executed_ < committed; ++batches) {
    if (executor_.waits_for_snapshot()) [[unlikely]] {
      if (std::exchange(delayed_, executed_) != executed_) delayed_batches_.add();
      break;
    }
    if (!executor_.step(pool_.view(executed_ + 1), pool_.snapshot_wanted(executed_ + 1))) {
      return done;  // The executor is waiting for another executor or for queue space.
    }
    pool_.executed(index_).publish(++executed_);
    done += 1 + executor_.serve_streams(now.steady_ns);
  }
  return done;
}

}  // namespace lockstep
