// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A test node that echoes requests over loopback sockets on its own thread. ReadIndex rounds complete immediately.

#include <atomic>
#include <chrono>
#include <cstdint>
#include <memory>
#include <thread>

#include "base/clock.hpp"
#include "runtime/io/reactor.hpp"
#include "runtime/testing/perimeter_fixture.hpp"

namespace lockstep::testing {

class ServedFixture {
 public:
  explicit ServedFixture(const NodeFixture::Options& options = {}, io::Backend backend = io::Backend::epoll,
                         std::uint16_t port = 0)
      : reactor_(io::make_reactor(backend).value()),
        fixture_(reactor_->network(), options),
        leadership_(options.leadership),
        port_(fixture_.perimeter.listen({.port = port}).value().port),
        thread_([this] { serve(); }) {}
  ~ServedFixture() {
    end_.store(true, std::memory_order_relaxed);
    reactor_->wake();
    thread_.join();
  }
  [[nodiscard]] std::uint16_t port() const { return port_; }
  /// Returns the total number of accepted connections.
  [[nodiscard]] std::uint64_t connections() const { return fixture_.perimeter.metrics().connections_total.value(); }
  /// Blocks until the node has received `count` requests in total.
  void await_requests(std::uint64_t count) const {
    while (fixture_.perimeter.metrics().requests_total.value() < count)
      std::this_thread::sleep_for(std::chrono::milliseconds(1));
  }

  /// While set, requests and queries get no replies. Session records are still processed.
  void set_silent(bool silent) { silent_.store(silent, std::memory_order_relaxed); }
  /// Adds a delay to each poll iteration to simulate a slow node.
  void set_pause(std::chrono::milliseconds pause) { pause_ms_.store(pause.count(), std::memory_order_relaxed); }
  /// Starts a shutdown without waiting for it.
  void stop() {
    fixture_.perimeter.request_stop(0);
    reactor_->wake();
  }

 private:
  void serve() {
    SystemClock clock;
    while (!end_.load(std::memory_order_relaxed)) {
      const Now now{.real_ns = clock.real_ns(), .steady_ns = clock.steady_ns()};
      int done = reactor_->run_once() + fixture_.perimeter.do_work(now) + fixture_.sequencer.do_work(now);
      if (silent_.load(std::memory_order_relaxed))
        fixture_.execute_sessions();
      else
        done += fixture_.execute() + fixture_.execute_queries();
      done += pass_round();
      if (done == 0) reactor_->wait(1'000'000);
      std::this_thread::sleep_for(std::chrono::milliseconds(pause_ms_.load(std::memory_order_relaxed)));
    }
  }

  int pass_round() {
    if (leadership_ == nullptr || leadership_->reads.wanted() <= leadership_->reads.begun()) return 0;
    leadership_->reads.begin();
    leadership_->reads.pass();
    return 1;
  }

  std::unique_ptr<io::Reactor> reactor_;
  NodeFixture fixture_;
  Leadership* leadership_;
  std::uint16_t port_;
  std::atomic<bool> end_{false};
  std::atomic<bool> silent_{false};
  std::atomic<std::int64_t> pause_ms_{0};
  std::thread thread_;
};

}  // namespace lockstep::testing
