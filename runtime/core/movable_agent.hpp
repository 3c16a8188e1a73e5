// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Moves an agent between a shared thread and a thread of its own. On the shared thread, a request needs no wakeup and
/// stays in one core's cache. On its own thread, the agent runs in parallel and cannot delay the other agents.
///
/// The agent moves to its own thread once it has been busy for half of a 100 ms period. One slow call can be enough.
/// The agent moves back after a second of light use. Only the thread that currently owns the agent polls it or moves
/// it.

#include <atomic>
#include <cstdint>

#include "base/clock.hpp"
#include "runtime/core/agent.hpp"

namespace lockstep {

class MovableAgent {
 public:
  /// The agent starts on the shared thread. The runners of both threads must wake each other.
  MovableAgent(Agent& agent, Clock& clock) : agent_(agent), clock_(clock) {}

  /// These two functions return the proxy that each thread polls in place of the agent.
  [[nodiscard]] Agent& on_shared_thread() { return shared_; }
  [[nodiscard]] Agent& on_own_thread() { return own_; }

 private:
  class Proxy final : public Agent {
   public:
    explicit Proxy(MovableAgent& movable) : movable_(movable) {}
    [[nodiscard]] std::string_view name() const override { return movable_.agent_.name(); }
    int do_work(const Now& now) override { return is_active() ? movable_.poll(now) : 0; }
    [[nodiscard]] std::int64_t deadline_ns() const override {
      return is_active() ? movable_.agent_.deadline_ns() : INT64_MAX;
    }
    [[nodiscard]] bool may_have_work() const override {
      return is_active() && (movable_.has_moved_.load(std::memory_order_relaxed) || movable_.agent_.may_have_work());
    }

   private:
    // Returns true if this thread currently owns the agent. Pairs with the release store in poll().
    [[nodiscard]] bool is_active() const { return movable_.active_.load(std::memory_order_acquire) == this; }

    MovableAgent& movable_;
  };

  int poll(const Now& now);

  Agent& agent_;
  Clock& clock_;
  Proxy shared_{*this};
  Proxy own_{*this};
  std::atomic<const Proxy*> active_ = &shared_;
  // Set when the agent changes threads and cleared by its next poll, so that the new thread is woken to poll it. The
  // release store to active_ makes the flag visible to that thread.
  std::atomic<bool> has_moved_ = false;
  alignas(64) std::int64_t period_start_ns_ = 0;
  std::int64_t busy_ns_ = 0;
};

}  // namespace lockstep
