// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/client_shares.hpp"

#include <doctest/doctest.h>

#include <algorithm>
#include <vector>

#include "runtime/io/sockets.hpp"
#include "runtime/testing/perimeter_fixture.hpp"

namespace lockstep::client_shares_test {

using namespace lockstep::testing;

/// Sends requests and returns the number of replies that the client can read.
std::size_t round_trip(PerimeterFixture& fixture, io::ConnectionId client, std::uint64_t requests) {
  fixture.send_and_poll(client, deposit_frames(requests));
  fixture.execute_and_poll(2);
  return fixture.read(client).size();
}

TEST_CASE("a flood of connections stays within max_connections and locks no client out") {
  PerimeterFixture::Options options;
  options.perimeter.shares.slots.max_connections = 8;
  PerimeterFixture fixture(options);
  const auto established = fixture.connect_client();
  for (int i = 0; i != 100; ++i) fixture.connect_client();
  CHECK(round_trip(fixture, fixture.connect_client(), 1) == 1);
  CHECK(round_trip(fixture, established, 1) == 1);
  CHECK(fixture.network.open_count() == 8);
  CHECK(fixture.perimeter.metrics().connections_rejected_total.value() == 94);
}

TEST_CASE("a flood on one thread does not take the slots of another") {
  PerimeterFixture::Options options;
  options.perimeter.shares.slots.max_connections = 128;
  options.perimeter.shares.slots.guaranteed_connections = ConnectionSlots::guarantee_of(128, 2);
  PerimeterFixture flooded(options);
  PerimeterFixture other(options);
  for (int i = 0; i != 200; ++i) flooded.connect_client();
  for (int i = 0; i != 32; ++i) other.connect_client();
  CHECK(other.network.open_count() == 32);
  CHECK(flooded.network.open_count() == 96);
}

TEST_CASE("an IPv6 /64 is one address, and an embedded IPv4 address is its own") {
  CHECK(address_group("2001:db8:0:1:a:b:c:d") == "2001:db8:0:1::/64");
  CHECK(address_group("fe80::1%eth0") == "fe80::/64");
  for (const char* host : {"192.0.2.7", "::ffff:192.0.2.7", "64:ff9b::c000:207"})
    CHECK(address_group(host) == "192.0.2.7");
  ConnectionTable table(1, RouteId::none);
  ClientShares shares(table, {});
  const auto client_at = [&](const char* host) {
    Connection connection;
    return ClientIdentity(shares.add(connection, host, 0)).key();
  };
  CHECK(client_at("2001:db8::1") == client_at("2001:db8::ffff:2"));
  CHECK(client_at("2001:db8::1") != client_at("2001:db8:0:1::1"));
}

TEST_CASE("unread replies and partial frames share one memory limit, and time out") {
  PerimeterFixture::Options options;
  options.perimeter.shares.memory_bytes = 200'000;
  PerimeterFixture fixture(options);
  const auto reader = fixture.connect_client();
  const auto large = message_frame<Deposit>(wire::FrameKind::request, 1, 1, std::string(20'000, 'x'));
  for (int i = 0; i != 20; ++i) {
    const auto stalled = fixture.connect_client();
    fixture.network.set_reading(stalled, false);
    CHECK(round_trip(fixture, stalled, 100) == 0);
    fixture.send_and_poll(fixture.connect_client(), large.substr(0, 15'000));
    fixture.steady_ns += 100'000'000;
    CHECK(round_trip(fixture, reader, 300) == 300);
    CHECK(fixture.perimeter.metrics().memory_bytes.value() <= 200'000);
  }
  CHECK(fixture.network.open_count() < 25);
  fixture.steady_ns += options.perimeter.frame_timeout_ns;
  fixture.poll_times(3);
  CHECK(fixture.network.open_count() == 1);
  CHECK(fixture.perimeter.metrics().memory_bytes.value() < 100);
}

TEST_CASE("the connections of one address do not evict an older connection of another for its memory") {
  ConnectionTable table(101, RouteId::none);
  ClientShares shares(table, {.memory_bytes = 1'000'000});
  BufferPool buffers;
  const auto connect = [&](std::uint64_t id, const char* host) {
    Connection* const connection = table.open(io::ConnectionId{id}, false);
    connection->identity = ClientIdentity(shares.add(*connection, host, 0));
    connection->input.keep(std::vector<std::byte>(20'000), buffers);
    return connection;
  };
  const Connection* const distant = connect(1, "192.0.2.1");
  for (std::uint64_t id = 2; id <= 100; ++id) connect(id, "192.0.2.66");

  const auto stalled_ns = [&](const Connection& each) -> std::int64_t { return &each == distant ? 300'000'000 : 0; };
  const std::vector<Connection*> victims = shares.memory_victims(stalled_ns);
  CHECK(victims.size() >= 50);
  CHECK(std::ranges::count(victims, distant) == 0);
}

struct SilentSink final : StreamSink {
  std::size_t write_item(Connection&, std::uint64_t, const wire::StreamItem&, std::uint32_t,
                         std::span<const std::byte>) override {
    return 0;
  }
  bool write_end(Connection&, std::uint64_t, const wire::ErrorBody&) override { return false; }
};

/// Returns true if the live query is accepted.
bool watch(Subscriptions& subscriptions, Connection& connection, std::uint64_t id) {
  static SilentSink sink;
  const std::string query = payload_of<GetBalance>(std::uint64_t{6});
  const Subscriptions::Request request{.id = id,
                                       .actor = {teller_type, 0, 6},
                                       .stream = message_id<GetBalance>,
                                       .query = Subscriptions::LiveQuery{std::as_bytes(std::span(query))}};
  return !subscriptions.open(connection, request, sink).has_value();
}

TEST_CASE("the live queries of a closed connection cost its client nothing, unless an executor keeps too many") {
  PerimeterFixture::Options options;
  options.perimeter.max_subscriptions = 100;
  PerimeterFixture fixture(options);
  Subscriptions& subscriptions = fixture.perimeter.codec_context().subscriptions;

  // The executor answers nothing, and gets 30 more reads from each connection.
  std::vector<std::uint64_t> held;
  for (std::uint32_t number = 1; number <= 5; ++number) {
    Connection connection(io::ConnectionId{number}, RouteId{number}, number);
    connection.identity = ClientIdentity({}, first_user);
    std::uint64_t count = 0;
    while (watch(subscriptions, connection, count)) {
      ++count;
      if (count == 30) subscriptions.send_reads();
    }

    held.push_back(count);
    subscriptions.close_all(connection);
    CHECK(fixture.perimeter.metrics().subscriptions.value() == 0);
    CHECK_FALSE(subscriptions.has_unsent_reads());
  }
  CHECK(held == std::vector<std::uint64_t>{80, 80, 80, 80, 0});
}

TEST_CASE("the reads of a client with many subscriptions do not delay those of another") {
  Connection greedy(io::ConnectionId{1}, RouteId{1}, 0);
  Connection modest(io::ConnectionId{2}, RouteId{2}, 1);
  greedy.identity = ClientIdentity({}, 1);
  modest.identity = ClientIdentity({}, 2);
  PerimeterFixture fixture;
  Subscriptions& subscriptions = fixture.perimeter.codec_context().subscriptions;
  for (std::uint64_t id = 1; id <= 2000; ++id) REQUIRE(watch(subscriptions, greedy, id));
  REQUIRE(watch(subscriptions, modest, 1));

  subscriptions.send_reads();
  fixture.queries.publish();
  CHECK(frame_at<QueryFrame>(fixture.queries.peek()).route == greedy.route());
  fixture.queries.release();
  CHECK(frame_at<QueryFrame>(fixture.queries.peek()).route == modest.route());
}

TEST_CASE("on a busy node, each connection is limited to the window that its replies have earned") {
  PerimeterFixture::Options options;
  options.perimeter.shares.shared_in_flight = 100;
  PerimeterFixture fixture(options);
  const auto established = fixture.connect_client();
  const auto first = fixture.connect_client();
  const auto second = fixture.connect_client();
  REQUIRE(round_trip(fixture, established, 50) == 50);
  const auto admitted = [&](io::ConnectionId client, std::uint64_t requests) {
    const std::uint64_t before = fixture.stamped();
    fixture.send_and_poll(client, deposit_frames(requests));
    return fixture.stamped() - before;
  };
  CHECK(admitted(first, 100) == 100);
  fixture.network.client_closes(first);  // Its requests remain queued.
  fixture.poll_times(2);
  CHECK(admitted(second, 200) == 5);
  CHECK(admitted(established, 200) == 55);
}

TEST_CASE("on an idle node, a connection may send a long pipeline only after small replies") {
  PerimeterFixture::Options options;
  options.perimeter.shares.max_reply_bytes = 1U << 20U;
  PerimeterFixture fixture(options);
  const auto client = fixture.connect_client();
  CHECK(round_trip(fixture, client, 20) == 20);
  CHECK(round_trip(fixture, client, 300) == 300);
  CHECK(round_trip(fixture, fixture.connect_client(), 300) == 20);
}

}  // namespace lockstep::client_shares_test
