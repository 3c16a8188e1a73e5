// SPDX-License-Identifier: Apache-2.0
#include "runtime/core/movable_agent.hpp"

namespace lockstep {

int MovableAgent::poll(const Now& now) {
  constexpr std::int64_t shared_period_ns = 100'000'000;
  constexpr std::int64_t own_period_ns = 1'000'000'000;
  if (has_moved_.load(std::memory_order_relaxed)) has_moved_.store(false, std::memory_order_relaxed);
  // If the agent has no work, do not measure how long it runs. That saves two clock reads.
  if (!agent_.may_have_work()) return agent_.do_work(now);

  const bool is_shared = active_.load(std::memory_order_relaxed) == &shared_;
  const std::int64_t start_ns = clock_.steady_ns();
  const std::int64_t elapsed_ns = start_ns - period_start_ns_;
  const bool is_new_period = elapsed_ns >= (is_shared ? shared_period_ns : own_period_ns);
  const int done = agent_.do_work(now);
  const std::int64_t call_ns = clock_.steady_ns() - start_ns;
  busy_ns_ += call_ns;
  const bool moves = is_shared ? busy_ns_ > shared_period_ns / 2 : is_new_period && busy_ns_ < own_period_ns / 3;
  if (moves || is_new_period) {
    period_start_ns_ = start_ns + call_ns;
    busy_ns_ = 0;
  }
  if (!moves) return done;
  has_moved_.store(true, std::memory_order_relaxed);
  active_.store(is_shared ? &own_ : &shared_, std::memory_order_release);
  return done + 1;  // Report work, so that this thread wakes the agent's new thread.
}

}  // namespace lockstep
