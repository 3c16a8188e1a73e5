// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A thread that polls node components (agents) in order. After doing any work, it wakes the other runners whose agents
/// may have work.
///
/// An idle runner spins for `spin_ns`, then sleeps in its I/O reactor or, without one, on a futex. To avoid lost
/// wakeups, the runner sets `state_` and polls once more before sleeping, and other threads issue a fence before
/// reading it.
///
/// Each wakeup is a system call. A busy runner with agents therefore wakes only one executor's thread, which *relays*
/// the wakeup to the others. Only a thread that has finished its last poll is chosen, and it relays before its next
/// poll, so no handler can delay that. An executor's runner must have the other executors' runners as its peers.
///
/// A runner with a reactor can also poll executors, so that one thread takes a request from its socket to its reply.
/// A handler may be slow, so such a runner has a standby thread. If one call of the executors lasts for a whole
/// `takeover_ns`, the standby polls the other agents until that call returns:
///
///     runner    agents, executors, agents, executors ................... agents, executors
///     standby                                   (takeover_ns)  agents, agents
///
/// The creating thread calls start(), request_stop() and join(). notify() is thread-safe. Instead of calling start(),
/// one thread (such as the simulator) may poll the runner directly.

#include <atomic>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <thread>
#include <vector>

#include "base/clock.hpp"
#include "runtime/core/agent.hpp"
#include "runtime/core/poll_meter.hpp"
#include "runtime/io/reactor.hpp"

namespace lockstep {

struct RunnerOptions {
  std::string name;                       ///< Thread name; truncated to 15 bytes.
  int cpu = -1;                           ///< CPU to pin to, or -1 for no pinning.
  std::int64_t spin_ns = 0;               ///< Idle polling time before sleeping.
  std::int64_t takeover_ns = 15'000'000;  ///< How often the standby thread checks for a slow executor.
};

class Runner {
 public:
  /// If there are `executors`, a `reactor` must have been created with ReactorOptions::changes_owner. The
  /// first of the `agents` then sends their output. An executor is polled only if it may have work or its deadline has
  /// come.
  Runner(RunnerOptions options, Clock& clock, io::Reactor* reactor, std::vector<Agent*> agents,
         std::vector<Agent*> executors = {});
  ~Runner();
  Runner(const Runner&) = delete;
  Runner& operator=(const Runner&) = delete;

  /// Sets the other runners that this runner wakes whenever it has done work. Call before start().
  void set_peers(std::vector<Runner*> peers) { peers_ = std::move(peers); }
  /// Makes each of `runners` wake all the others after doing work. Call before start().
  static void connect_peers(std::span<const std::unique_ptr<Runner>> runners);

  /// Sets the agents that no reply waits for. They are polled last, after the executors. Call before start().
  void set_monitors(std::vector<Agent*> monitors) { monitors_ = std::move(monitors); }

  /// Sets a callback that runs on the runner's thread when the loop exits. Call before start().
  void set_on_stop(std::function<void()> on_stop) { on_stop_ = std::move(on_stop); }

  void start();
  /// Stops the thread after the current poll iteration.
  void request_stop();
  void join();

  /// Runs one poll iteration without sleeping. Returns the number of work items.
  int poll() { return iterate(Role::runner, true); }
  /// Like poll(), for a thread that will poll again at once.
  int poll_while_spinning() { return iterate(Role::runner, false); }
  /// Runs one iteration of the thread's loop, unless that thread would be asleep. `has_io` tells whether its reactor
  /// has a completion, which would wake it.
  void poll_unless_asleep(bool has_io);
  /// Like poll(), but omits the executors, as the standby thread does.
  int poll_as_standby() { return iterate(Role::standby, true); }
  /// Returns the monotonic time at which the latest poll began or, if the runner sleeps, at which it should wake
  /// (INT64_MAX for no deadline). A time far in the past means that the thread is stuck. Thread-safe.
  [[nodiscard]] std::int64_t due_ns() const { return due_ns_.load(std::memory_order_relaxed); }

  /// Wakes the runner if it sleeps.
  void notify();

  /// Returns the number of times the runner has slept.
  [[nodiscard]] std::uint64_t sleeps() const { return sleeps_.load(std::memory_order_relaxed); }
  /// Returns the CPU time of the polls. Only a started runner with a reactor measures it. Thread-safe.
  [[nodiscard]] const PollMeter& polls() const { return polls_; }
  [[nodiscard]] const std::string& name() const { return options_.name; }

 private:
  enum class Role { runner, standby };
  /// The values of turn_. Any other value is the number of a running call of the executors.
  static constexpr std::uint64_t polling = 0, taken_over = UINT64_MAX;
  /// The values of state_.
  static constexpr std::uint32_t awake = 0;
  static constexpr std::uint32_t may_be_asleep = 1;  ///< In the last poll before a sleep, or asleep in the reactor.
  static constexpr std::uint32_t parked = 2;         ///< Past that poll. Only a runner without a reactor parks.
  static constexpr std::uint32_t must_relay = 3;     ///< Woken from `parked`, and yet to call wake_peers().

  void loop(Role role);
  [[nodiscard]] std::optional<std::int64_t> poll_before_sleep(Role role);
  [[nodiscard]] bool continues(Role role) const;
  int iterate(Role role, bool may_sleep);
  void measure_polls(std::int64_t now_ns);
  int execute(Now& now);
  void take_back();
  void stand_by();
  [[nodiscard]] int spin(Role role);
  void sleep(std::int64_t timeout_ns);
  void end_sleep();
  void wake_peers(int work_items);
  [[nodiscard]] bool may_have_work() const;
  [[nodiscard]] bool has_only_executors() const { return agents_.empty(); }
  [[nodiscard]] bool try_request_relay();
  [[nodiscard]] std::int64_t next_deadline_ns(Role role) const;

  RunnerOptions options_;
  Clock& clock_;
  io::Reactor* reactor_;
  std::vector<Agent*> agents_;
  std::vector<Agent*> executors_;
  std::vector<Agent*> monitors_;
  std::vector<Runner*> peers_;
  std::function<void()> on_stop_;
  std::thread thread_;
  std::thread standby_;
  std::uint64_t calls_ = 0;
  PollMeter polls_;
  std::int64_t measure_at_ns_ = INT64_MAX;
  std::uint64_t sleeps_at_measurement_ = 0;
  std::int64_t busy_until_ns_ = INT64_MIN;
  // The runner releases the agents by storing a call's number. The standby acquires them by exchanging that number for
  // `taken_over`, and releases them again by setting is_returned_.
  std::atomic<std::uint64_t> turn_{polling};
  std::atomic<std::uint32_t> is_returned_{0};
  std::atomic<std::uint32_t> has_exited_{0};  // Relaxed: it only ends the standby thread.
  std::atomic<bool> stop_{false};
  std::atomic<std::uint64_t> sleeps_{0};
  std::atomic<std::int64_t> due_ns_{INT64_MAX};  // Relaxed: publishes no other data.
  // The runner leaves `awake` before its last poll, and a waking thread reads the state after it has produced work.
  // Both put a seq_cst fence between their store and their load (Dekker). Only the runner itself clears `must_relay`.
  alignas(64) std::atomic<std::uint32_t> state_{awake};
};

}  // namespace lockstep
