// SPDX-License-Identifier: Apache-2.0
#pragma once

/// An agent is a polled component of a node, such as the sequencer or an executor. Agents never block, read a clock or
/// depend on a particular thread, so they can share a thread, have one each, or run in the simulator. Modelled on
/// Agrona's Agent (https://github.com/aeron-io/agrona).

#include <cstdint>

namespace lockstep {

/// Clock readings taken at the start of a poll iteration.
struct Now {
  std::int64_t real_ns = 0;    ///< Unix time for record timestamps. A node reads it from ClusterClock.
  std::int64_t steady_ns = 0;  ///< Monotonic clock, used for deadlines and to measure idle time.
  bool may_sleep = true;       ///< The thread sleeps if this iteration finds no work. False while it spins.
  /// For a monitor (Runner::set_monitors()): the monotonic time after this thread's executors have run, or else 0.
  std::int64_t executed_ns = 0;
};

class Agent {
 public:
  virtual ~Agent() = default;
  /// Performs pending work. Returns the number of work items, or 0 if idle.
  virtual int do_work(const Now& now) = 0;
  /// Sends what the executors of the same thread have just produced, so that it need not wait for the next do_work().
  virtual void send_output(std::int64_t /*steady_ns*/) {}
  /// Lets an executor get ready for its next batch, once its output has been sent.
  virtual void prepare() {}
  /// Returns the monotonic time by which do_work() must run even without input, or INT64_MAX for no deadline.
  [[nodiscard]] virtual std::int64_t deadline_ns() const { return INT64_MAX; }
  /// Called by other threads to decide whether to wake this agent's thread. Returns false if they have given the agent
  /// no work. An override may use relaxed loads, because the caller issues a memory fence after producing the work.
  /// The agents on the sequencer's thread report only urgent input; see Sequencer::may_have_work().
  [[nodiscard]] virtual bool may_have_work() const { return true; }
};

}  // namespace lockstep
