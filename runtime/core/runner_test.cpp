// SPDX-License-Identifier: Apache-2.0
#include "runtime/core/runner.hpp"

#include <doctest/doctest.h>

#include <algorithm>
#include <array>
#include <functional>
#include <memory>
#include <utility>
#include <vector>

#include "base/testing/results.hpp"

namespace lockstep::runner_test {

/// Passes a counter back and forth, so that both runners repeatedly sleep and wake.
class Paddle final : public Agent {
 public:
  Paddle(std::atomic<std::uint64_t>& in, std::atomic<std::uint64_t>& out, std::uint64_t last)
      : in_(in), out_(out), last_(last) {}
  int do_work(const Now&) override {
    const std::uint64_t value = in_.load(std::memory_order_acquire);  // Pairs with the other agent's store.
    if (value == seen_ || value > last_) return 0;
    seen_ = value;
    out_.store(value + 1, std::memory_order_release);  // Pairs with the other agent's load.
    return 1;
  }
  [[nodiscard]] bool may_have_work() const override {
    return in_.load(std::memory_order_relaxed) > out_.load(std::memory_order_relaxed);
  }

 private:
  std::atomic<std::uint64_t>& in_;
  std::atomic<std::uint64_t>& out_;
  std::uint64_t last_;
  std::uint64_t seen_ = 0;
};

class Alarm final : public Agent {
 public:
  explicit Alarm(std::int64_t deadline_ns) : due_ns_(deadline_ns) {}
  int do_work(const Now& now) override {
    if (rang || now.steady_ns < due_ns_) return 0;
    rang = true;
    return 1;
  }
  [[nodiscard]] std::int64_t deadline_ns() const override { return rang ? INT64_MAX : due_ns_; }
  std::atomic<bool> rang{false};

 private:
  std::int64_t due_ns_;
};

TEST_CASE("a long poll is counted once, and is reported for one to two windows") {
  PollMeter meter;
  meter.add(0, 5);
  meter.add(PollMeter::window_ns - 1, PollMeter::long_poll_ns + 1);
  meter.add(PollMeter::window_ns, PollMeter::long_poll_ns);
  meter.add(2 * PollMeter::window_ns - 1, 5);
  CHECK(meter.longest_ns() == PollMeter::long_poll_ns + 1);
  meter.add(2 * PollMeter::window_ns, 5);
  CHECK(meter.longest_ns() == PollMeter::long_poll_ns);
  CHECK(meter.long_polls() == 1);
}

TEST_CASE("a spinning thread takes few samples, and still measures a long poll") {
  constexpr std::int64_t interval_ns = PollMeter::interval_ns;
  PollMeter meter;
  std::int64_t skipped = 0;
  while (skipped != 100 && meter.skip(interval_ns)) ++skipped;
  CHECK(skipped == 4);
  meter.add(0, (skipped + 1) * interval_ns);
  CHECK(meter.longest_ns() == interval_ns);

  CHECK(meter.skip(interval_ns));
  CHECK_FALSE(meter.skip(20 * interval_ns));
  meter.add(0, 21 * interval_ns);
  CHECK(meter.longest_ns() == 20 * interval_ns);
  CHECK(meter.long_polls() == 1);
}

TEST_CASE("no wakeup is lost between two runners") {
  constexpr std::uint64_t passes = 20'000;
  SystemClock clock;
  std::atomic<std::uint64_t> ping{0};
  std::atomic<std::uint64_t> pong{0};
  Paddle left(ping, pong, passes);
  Paddle right(pong, ping, passes);
  Runner first({.name = "left"}, clock, nullptr, {&left});
  Runner second({.name = "right"}, clock, nullptr, {&right});
  first.set_peers({&second});
  second.set_peers({&first});
  first.start();
  second.start();
  ping.store(1, std::memory_order_release);
  first.notify();
  while (ping.load(std::memory_order_acquire) < passes && pong.load(std::memory_order_acquire) < passes)
    std::this_thread::yield();
  first.request_stop();
  second.request_stop();
  first.join();
  second.join();
  CHECK(std::max(ping.load(), pong.load()) >= passes);
}

struct Worker final : Agent {
  int do_work(const Now&) override {
    if (during_poll) std::exchange(during_poll, {})();
    return has_task.exchange(false, std::memory_order_relaxed) ? reported_items : 0;
  }
  [[nodiscard]] bool may_have_work() const override { return has_task.load(std::memory_order_relaxed); }
  std::atomic<bool> has_task{false};
  int reported_items = 0;
  std::function<void()> during_poll;
};

/// One runner with an agent, and three sleeping executors. These report no work, so only a relay makes them wake
/// others.
struct FanOut {
  FanOut() {
    const std::vector<Agent*> none;
    for (Worker& worker : workers) {
      const std::vector<Agent*> one{&worker};
      runners.push_back(std::make_unique<Runner>(RunnerOptions{}, clock, nullptr, runners.empty() ? one : none,
                                                 runners.empty() ? none : one));
      runners.back()->poll_unless_asleep(false);
    }
    Runner::connect_peers(runners);
  }
  void give_tasks(int work_items) {
    workers[0].reported_items = work_items;
    for (Worker& worker : workers) worker.has_task.store(true, std::memory_order_relaxed);
    runners[0]->poll_unless_asleep(true);
  }
  bool finishes_task(std::size_t index) {
    runners[index]->poll_unless_asleep(false);
    return !workers[index].may_have_work();
  }

  SystemClock clock;
  std::array<Worker, 4> workers;
  std::vector<std::unique_ptr<Runner>> runners;
};

TEST_CASE_FIXTURE(FanOut, "only a busy runner leaves its wakeups to an executor, which relays them before it works") {
  give_tasks(1);
  for (const std::size_t index : {3U, 2U, 1U}) CHECK(finishes_task(index));
  give_tasks(1000);
  give_tasks(1000);
  runners[1]->notify();
  for (const std::size_t index : {2U, 3U}) CHECK_FALSE(finishes_task(index));
  workers[1].during_poll = [&] {
    for (const std::size_t index : {2U, 3U}) CHECK(finishes_task(index));
  };
  CHECK(finishes_task(1));
}

TEST_CASE_FIXTURE(FanOut, "an executor in a slow handler is not asked to relay") {
  workers[1].has_task.store(true, std::memory_order_relaxed);
  workers[1].during_poll = [&] {
    give_tasks(1000);
    for (const std::size_t index : {2U, 3U}) CHECK(finishes_task(index));
  };
  runners[1]->notify();
  CHECK(finishes_task(1));
}

TEST_CASE_FIXTURE(FanOut, "no relayed wakeup is lost") {
  for (const std::size_t index : {1U, 2U, 3U}) {
    runners[index]->notify();  // A thread starts awake.
    runners[index]->start();
  }
  for (int round = 0; round != 2000; ++round) {
    give_tasks(1000);
    while (std::ranges::any_of(workers, &Worker::may_have_work)) std::this_thread::yield();
  }
  for (const auto& runner : runners) runner->request_stop();
  for (const auto& runner : runners) runner->join();
}

TEST_CASE("an idle runner sleeps until an agent's deadline") {
  SystemClock clock;
  Alarm alarm(clock.steady_ns() + 20'000'000);
  Runner runner({.name = "alarm"}, clock, nullptr, {&alarm});
  runner.start();
  while (!alarm.rang.load()) std::this_thread::yield();
  runner.request_stop();
  runner.join();
  CHECK(runner.sleeps() >= 1);
  CHECK(runner.sleeps() < 10);
}

/// Sends a byte to itself through the reactor, again and again.
class Echo final : public Agent {
 public:
  explicit Echo(io::Network& network) : network_(network) { dialed_ = must(network.connect(must(network.listen({})))); }
  int do_work(const Now&) override {
    const auto events = network_.poll();
    for (const io::NetworkEvent& event : events) {
      if (event.kind == io::NetworkEventKind::received) echoes.fetch_add(1, std::memory_order_relaxed);
      if (event.kind != io::NetworkEventKind::accepted && --awaited_ == 0) {
        awaited_ = 2;  // One `sent` and one `received` event.
        network_.send(dialed_, std::as_bytes(std::span("x", 1)));
      }
    }
    return static_cast<int>(events.size());
  }
  std::atomic<int> echoes{0};

 private:
  io::Network& network_;
  io::ConnectionId dialed_{};
  int awaited_ = 1;
};

/// An executor whose calls each last until the echo has advanced, so they end only if another thread polls the echo.
struct Blocker final : Agent {
  explicit Blocker(const Echo& other) : echo(other) {}
  int do_work(const Now&) override {
    if (calls.load(std::memory_order_relaxed) == 20 || ++polls % 50 != 0) return 0;
    const int before = echo.echoes.load(std::memory_order_relaxed);
    while (echo.echoes.load(std::memory_order_relaxed) < before + 3) {
    }
    calls.fetch_add(1, std::memory_order_relaxed);
    return 1;
  }
  const Echo& echo;
  int polls = 0;
  std::atomic<int> calls{0};
};

TEST_CASE("the standby thread does the I/O while an executor is busy, and then returns it") {
  for (const io::Backend backend : {io::Backend::automatic, io::Backend::epoll}) {
    SystemClock clock;
    const auto reactor = must(io::make_reactor(backend, {.changes_owner = true}));
    Echo echo(reactor->network());
    Blocker blocker(echo);
    Runner runner({.name = "shared", .takeover_ns = 1'000'000}, clock, reactor.get(), {&echo}, {&blocker});
    runner.start();
    while (blocker.calls.load(std::memory_order_relaxed) != 20) std::this_thread::yield();
    const int before = echo.echoes.load(std::memory_order_relaxed);
    while (echo.echoes.load(std::memory_order_relaxed) < before + 100) std::this_thread::yield();
  }
}

}  // namespace lockstep::runner_test
