// SPDX-License-Identifier: Apache-2.0
#include <poll.h>

#include <atomic>
#include <chrono>
#include <random>
#include <thread>

#include "base/testing/results.hpp"
#include "runtime/io/backend.hpp"
#include "runtime/io/testing/test_support.hpp"

namespace lockstep::wake_test {

using namespace lockstep::io;
using namespace lockstep::io::test;

/// Passes `rounds` values from a waking thread to a sleeping thread. The payload is non-atomic so that TSan checks the
/// ordering. Returns false if a sleep hits its 10 s timeout, which indicates a lost wakeup.
template <class Wake, class Sleep>
bool ping_pong(int rounds, Wake wake, Sleep sleep) {
  std::atomic<int> given{0}, taken{0};
  int payload = 0;
  bool lost = false;
  std::thread producer([&] {
    std::mt19937 random(1);
    for (int i = 1; i <= rounds; ++i) {
      payload = i;
      given.store(i, std::memory_order_release);  // Pairs with the acquire load below.
      wake();
      if (random() % 4 == 0) wake();
      for (auto spin = random() % 200; spin > 0; --spin) std::atomic_signal_fence(std::memory_order_seq_cst);
      while (taken.load(std::memory_order_acquire) != i) std::this_thread::yield();
    }
  });
  for (int seen = 0; seen < rounds;) {
    const auto before = std::chrono::steady_clock::now();
    sleep();
    const int now = given.load(std::memory_order_acquire);
    if (now == seen && std::chrono::steady_clock::now() - before > std::chrono::seconds(9)) lost = true;
    if (now == seen && !lost) continue;
    if (payload != now) lost = true;
    seen = now;
    taken.store(seen, std::memory_order_release);
    if (lost) break;
  }
  if (lost) taken.store(rounds, std::memory_order_release);
  producer.join();
  return !lost;
}

TEST_CASE("wake() makes a system call only if the target thread is asleep") {
  Waker waker;
  REQUIRE(waker.open());
  for (int i = 0; i < 1000; ++i) waker.wake();
  CHECK(waker.wakes() == 0);
  CHECK(!waker.begin_sleep());
  waker.end_sleep();
  CHECK(waker.begin_sleep());
  waker.wake();
  waker.wake();
  CHECK(waker.wakes() == 1);
  waker.end_sleep();
  CHECK(waker.begin_sleep());
}

TEST_CASE("a wakeup that races with begin_sleep() is not lost") {
  Waker waker;
  REQUIRE(waker.open());
  const auto sleep = [&] {
    if (waker.begin_sleep()) {
      pollfd readable{waker.descriptor(), POLLIN, 0};
      ::poll(&readable, 1, 10'000);
      std::uint64_t count = 0;
      if ((readable.revents & POLLIN) != 0) CHECK(::read(waker.descriptor(), &count, sizeof count) == sizeof count);
    }
    waker.end_sleep();
  };
  CHECK(ping_pong(20'000, [&] { waker.wake(); }, sleep));
}

TEST_CASE("no reactor backend loses wakeups") {
  on_each_backend([](Backend backend) {
    const auto reactor = reactor_of(backend);
    const auto sleep = [&] {
      reactor->wait(10'000'000'000);
      reactor->run_once();
    };
    CHECK(ping_pong(5'000, [&] { reactor->wake(); }, sleep));
  });
}

TEST_CASE("wait() returns immediately after an earlier wake()") {
  on_each_backend([](Backend backend) {
    const auto reactor = reactor_of(backend);
    reactor->run_once();
    reactor->wake();
    reactor->wait(-1);
    CHECK(reactor->counters().sleeps == 0);
    CHECK(reactor->counters().wakes == 0);
  });
}

TEST_CASE("a reactor can be set up on one thread and run on another") {
  on_each_backend([](Backend backend) {
    auto reactor = reactor_of(backend);
    const auto bound = must(reactor->network().listen({}));
    const Descriptor socket = connect_to(bound.port);
    std::size_t accepted = 0;
    std::thread owner([&] {
      for (int i = 0; i < 1000 && accepted == 0; ++i) {
        reactor->run_once();
        accepted += reactor->network().poll().size();
        reactor->wait(10'000'000);
      }
    });
    owner.join();
    CHECK(accepted == 1);
    reactor.reset();  // Safe because the owning thread has exited.
  });
}

}  // namespace lockstep::wake_test
