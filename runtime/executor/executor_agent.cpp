// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/executor_agent.hpp"

namespace lockstep {

int ExecutorAgent::do_work(const Now&) {
  int done = executor_.serve_queries() + executor_.capture();
  const std::uint64_t committed = pool_.committed().read();
  for (int batches = 0; batches < batches_per_poll && executed_ < committed; ++batches) {
    const std::uint64_t before = executor_.progress();
    if (!executor_.step(pool_.view(executed_ + 1), pool_.snapshot_wanted(executed_ + 1))) {
      // The executor is waiting for another executor or for queue space. If it made progress, report work so that the
      // other threads are woken. If not, this thread can safely sleep: the thread that unblocks it will wake it.
      return done + (executor_.progress() != before ? 1 : 0);
    }
    pool_.executed(index_).publish(++executed_);
    ++done;
  }
  return done;
}

}  // namespace lockstep
