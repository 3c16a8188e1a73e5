// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/rate_limiter.hpp"

#include <doctest/doctest.h>

#include "runtime/testing/perimeter_fixture.hpp"

namespace lockstep::rate_limiter_test {

using namespace lockstep::testing;
using wire::FrameKind;
using wire::WireError;

constexpr std::int64_t ms = 1'000'000;

std::shared_ptr<RateTable> table_of(std::uint32_t per_second, std::set<Principal> exempt = {}) {
  return std::make_shared<RateTable>(per_second, std::move(exempt));
}

Connection connection_of(Principal principal, std::uint64_t source = 0) {
  Connection connection;
  connection.identity = ClientIdentity({.source = source}, principal);
  return connection;
}

/// Returns how many of 1,000 messages are within the limit.
int burst(RateLimiter& limiter, Connection& connection) {
  int counted = 0;
  while (counted != 1000 && limiter.count_message(connection) == 0) ++counted;
  return counted;
}

TEST_CASE("a principal gets one second's worth at once, and then its rate, over all connections and threads") {
  Now now{.steady_ns = 5000 * ms};
  const auto table = table_of(20);
  RateLimiter threads[] = {{table, now}, {table, now}};
  Connection one = connection_of(7, 1);
  Connection other = connection_of(7, 2);
  CHECK(burst(threads[0], one) == 20);
  CHECK(threads[1].count_message(other) == 50);
  now.steady_ns += 49 * ms;
  CHECK(threads[1].count_message(other) == 1);
  now.steady_ns += 101 * ms;
  CHECK(burst(threads[1], other) == 3);
  now.steady_ns += 60'000 * ms;
  CHECK(burst(threads[0], one) == 20);
}

TEST_CASE("principals and anonymous addresses have separate limits, and an exempt principal has none") {
  const Now now;
  RateLimiter limiter(table_of(20, {9}), now);
  Connection reused = connection_of(anonymous, 1);
  CHECK(burst(limiter, reused) == 20);
  for (const auto& [principal, expected] : {std::pair(7UL, 20), {8UL, 20}, {9UL, 1000}, {7UL, 0}, {anonymous, 0}}) {
    reused.identity = ClientIdentity(reused.identity.origin(), principal);
    CHECK(burst(limiter, reused) == expected);
  }
  Connection stranger = connection_of(anonymous, 2);
  CHECK(burst(limiter, stranger) == 20);
}

TEST_CASE("a reconnect does not reset the limit, and idle principals are forgotten") {
  Now now;
  const auto table = table_of(1);
  RateLimiter limiter(table, now);
  for (Principal principal = 1; principal <= 10'000; ++principal) {
    now.steady_ns += 10 * ms;
    for (const Principal each : {principal, std::max<Principal>(principal, 51) - 50}) {
      Connection connection = connection_of(each);
      const bool is_new = each == principal && connection.rate.usage() == nullptr;
      if (limiter.count_message(connection) == 0) REQUIRE(is_new);
    }
  }
  CHECK(table->size() < 300);
}

struct LimitedNode : PerimeterFixture {
  explicit LimitedNode(std::uint32_t per_second, BatchPool::Options batches = Options().pool)
      : PerimeterFixture({.perimeter = {.codec = {}, .shares = {}, .rates = table_of(per_second)}, .pool = batches}) {}

  std::vector<ReadFrame> talk(io::ConnectionId client, const std::string& bytes) {
    network.client_sends(client, bytes);
    for (int i = 0; i != 50; ++i) {
      poll_times(2);
      execute();
    }
    return read(client);
  }
};

constexpr std::uint32_t new_client =
    wire::capability_sessions | wire::capability_heartbeats | wire::capability_rate_limits;

TEST_CASE("a limited request is not journaled, and the session's heartbeats still are") {
  LimitedNode node(2);
  const auto client = node.network.connect();
  const auto frames = node.talk(client, hello_frame({.capabilities = new_client}) + deposit_frames(3));
  REQUIRE(frames.size() == 4);
  CHECK(frames[1].header.request == 3);
  CHECK(frames[1].error().code == WireError::rate_limited);
  CHECK(frames[1].error().detail == 500);
  CHECK(frames[1].payload.ends_with("retry in 500 ms"));
  CHECK(node.stamped() == 2);
  const std::string heartbeat = hello_frame({.capabilities = new_client, .resume_session = 1});
  for (std::uint32_t i = 1; i != RateLimiter::min_hellos_per_second; ++i)
    REQUIRE(node.talk(client, heartbeat).at(0).header.kind == FrameKind::hello_ok);
  const ReadFrame flooded = node.talk(client, heartbeat).at(0);
  CHECK(flooded.header.request == 0);
  CHECK(flooded.error().code == WireError::rate_limited);
}

TEST_CASE("a client without the capability gets its other replies, and then an error that makes it resend") {
  LimitedNode node(2);
  const auto client = node.network.connect();
  const auto frames = node.talk(client, hello_frame() + deposit_frames(5));
  REQUIRE(frames.size() == 4);
  CHECK(frames[2].header.kind == FrameKind::reply);
  CHECK(frames[3].header.request == 0);
  CHECK(frames[3].error().code == WireError::overload);
  CHECK_FALSE(node.network.is_open(client));
}

TEST_CASE("a connection that keeps exceeding the limit is paused for a millisecond per error, and loses nothing") {
  LimitedNode node(2);
  const auto client = node.network.connect();
  node.talk(client, hello_frame({.capabilities = new_client}));
  std::size_t answered = node.talk(client, deposit_frames(1000)).size();
  CHECK(answered < 300);
  while (answered != 1000) {
    REQUIRE(node.network.is_paused(client));
    node.steady_ns = node.perimeter.deadline_ns();
    REQUIRE(node.steady_ns < 1000 * ms);
    answered += node.talk(client, "").size();
  }
  CHECK(node.steady_ns > 700 * ms);
}

TEST_CASE("a request that waits for capacity counts once") {
  LimitedNode node(600, {.buffers = 4, .max_batch_bytes = 4096, .executors = 1, .last_index = 0});
  const auto client = node.connect_client();
  node.send_and_poll(client, deposit_frames(600), 100);
  REQUIRE(node.stamped() < 600);
  node.talk(client, "");
  CHECK(node.stamped() == 600);
}

}  // namespace lockstep::rate_limiter_test
