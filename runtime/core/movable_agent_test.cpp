// SPDX-License-Identifier: Apache-2.0
#include "runtime/core/movable_agent.hpp"

#include <doctest/doctest.h>

namespace lockstep::movable_agent_test {

struct Worker final : Agent {
  [[nodiscard]] std::string_view name() const override { return "worker"; }
  int do_work(const Now&) override {
    clock.advance(cost_ms * 1'000'000);
    return 1;
  }
  ManualClock clock;
  std::int64_t cost_ms = 0;
};

TEST_CASE("an agent has its own thread only while it is slow or busy") {
  Worker worker;
  MovableAgent movable(worker, worker.clock);
  const auto is_shared_after = [&](int calls, std::int64_t cost_ms, std::int64_t pause_ms) {
    worker.cost_ms = cost_ms;
    for (int i = 0; i < calls; ++i) {
      worker.clock.advance(pause_ms * 1'000'000);
      if (movable.on_own_thread().do_work({}) == 0) movable.on_shared_thread().do_work({});
    }
    CHECK(movable.on_shared_thread().may_have_work() != movable.on_own_thread().may_have_work());
    return movable.on_shared_thread().may_have_work();
  };
  CHECK(is_shared_after(500, 1, 9));
  CHECK(!is_shared_after(1, 200, 5000));
  CHECK(!is_shared_after(1, 2000, 5000));
  CHECK(is_shared_after(500, 1, 9));
  CHECK(!is_shared_after(500, 9, 1));
}

}  // namespace lockstep::movable_agent_test
