// SPDX-License-Identifier: Apache-2.0
#include "runtime/crash/slow_handlers.hpp"

#include <doctest/doctest.h>

#include "runtime/testing/purse.hpp"

namespace lockstep::slow_handlers_test {

using namespace testing;

constexpr std::int64_t slow_ns = SlowHandlers::slow_ns;

template <class M>
RunningInvocation running(std::uint64_t step, InvocationKind kind = InvocationKind::request) {
  const InvocationId id = kind == InvocationKind::query ? InvocationId{} : InvocationId{4, 2, 1};
  return {step, {id, 3, 17, name_id(Purse::name), message_id<M>, kind}};
}

struct Watched {
  Watched() { slow.start_serving(); }

  template <class M>
  [[nodiscard]] std::uint64_t count(bool is_outcome = false) const {
    return slow.count(HandlerList(program).find(name_id(Purse::name), message_id<M>, is_outcome).value());
  }

  const Application& program = application<Purse>();
  SlowHandlers slow{program, 2};
};

TEST_CASE_FIXTURE(Watched, "a slow invocation is named and counted once") {
  CHECK_FALSE(slow.observe(0, running<Deposit>(1), slow_ns - 1, 0));
  CHECK(count<Deposit>() == 0);
  const std::string warning = slow.observe(0, running<Deposit>(1), slow_ns, 0).value();
  CHECK(warning.contains("request lockstep.testing.Deposit to purse/3, seq 17"));
  CHECK(warning.contains("replay trace 4.2.1"));
  CHECK_FALSE(slow.observe(0, running<Deposit>(1), 2 * slow_ns, 2 * SlowHandlers::warning_interval_ns));
  CHECK(count<Deposit>() == 1);
}

TEST_CASE_FIXTURE(Watched, "the warnings of a slow handler are limited, but its count and other handlers are not") {
  CHECK(slow.observe(0, running<Pass>(1), slow_ns, 0));
  CHECK_FALSE(slow.observe(1, running<Pass>(1), slow_ns, 1));
  CHECK(slow.observe(0, running<Pass>(3, InvocationKind::answered), slow_ns, 2));
  CHECK(slow.observe(0, running<Look>(5, InvocationKind::query), slow_ns, 3));
  CHECK_FALSE(slow.observe(0, running<Pass>(7), slow_ns, SlowHandlers::warning_interval_ns - 1));
  CHECK(slow.observe(0, running<Pass>(9), slow_ns, SlowHandlers::warning_interval_ns));
  CHECK(count<Pass>() == 4);
  CHECK(count<Pass>(/*is_outcome=*/true) == 1);
  CHECK(count<Look>() == 1);
}

TEST_CASE_FIXTURE(Watched, "slow code that is not a handler is logged") {
  CHECK(slow.observe(0, running<Order>(1, InvocationKind::query), slow_ns, 0));
}

TEST_CASE("the replay at startup has no slow handlers") {
  SlowHandlers slow(application<Purse>(), 1);
  CHECK_FALSE(slow.observe(0, running<Deposit>(1), slow_ns, 0));
}

TEST_CASE("a crash marker names an invocation only while it runs") {
  CrashMarker marker;
  marker.invocation = running<Deposit>(1).invocation;
  CHECK_FALSE(marker.running());
  marker.step();
  CHECK(marker.running().value().invocation.message_type == message_id<Deposit>);
  marker.step();
  CHECK_FALSE(marker.running());
}

}  // namespace lockstep::slow_handlers_test
