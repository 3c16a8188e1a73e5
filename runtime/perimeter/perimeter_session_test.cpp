// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/perimeter.hpp"

#include <doctest/doctest.h>

#include <string>

#include "base/testing/results.hpp"
#include "runtime/testing/perimeter_fixture.hpp"

namespace lockstep::perimeter_session_test {

using namespace lockstep::testing;
using lockstep::wire::FrameKind;
using lockstep::wire::WireError;

TEST_CASE("the handshake reply and pipelined requests wait until the record that opens the session executes") {
  PerimeterFixture fixture;
  const auto client = fixture.network.connect();
  fixture.send_and_poll(client, hello_frame() + deposit_frame(1), 5);
  CHECK(fixture.read(client).empty());
  CHECK(fixture.network.is_paused(client));
  CHECK(fixture.stamped() == 0);
  fixture.execute_and_poll(3);
  CHECK(fixture.read(client).size() == 1);
  CHECK(fixture.stamped() == 1);
  RecordCursor records(fixture.pool.view(2).payload);
  const auto record = must(records.next());
  CHECK(record.header->requester == Requester::of_session(1));
}

TEST_CASE("a client can query without opening a session or writing to the journal, and can open a session later") {
  PerimeterFixture fixture;
  const auto client = fixture.network.connect();
  fixture.send_and_poll(client, hello_frame(wire::Hello{}), 2);
  const auto handshake = fixture.read(client);
  REQUIRE(handshake.size() == 1);
  const auto ok = handshake[0].as<wire::HelloOk>();
  CHECK(ok.session == 0);
  CHECK((ok.capabilities & wire::capability_sessions) == 0);
  fixture.network.client_sends(client, query_frame(1));
  fixture.send_and_poll(client, deposit_frame(2));
  CHECK(fixture.execute_queries() == 1);
  fixture.poll_times(2);
  const auto read = fixture.read(client);
  REQUIRE(read.size() == 2);
  CHECK(read[0].error().code == WireError::no_session);
  CHECK(read[0].header.request == 2);
  CHECK(read[1].header.kind == FrameKind::reply);
  CHECK(fixture.sequencer.last_seq() == 0);

  fixture.send_and_poll(client, hello_frame() + deposit_frame(3), 2);
  fixture.execute_and_poll(3);
  const auto second = fixture.read(client);
  REQUIRE(second.size() == 1);
  CHECK(second[0].as<wire::HelloOk>().session == 1);
  CHECK(fixture.stamped() == 1);
}

TEST_CASE("a session can be resumed on another connection") {
  PerimeterFixture fixture;
  fixture.connect_client();
  wire::Hello hello;
  hello.resume_session = 1;
  hello.resume_secret = 55;
  const auto client = fixture.network.connect();
  fixture.send_and_poll(client, hello_frame(hello), 2);
  fixture.execute_and_poll(2);
  const auto read = fixture.read(client);
  REQUIRE(read.size() == 1);
  const auto ok = read[0].as<wire::HelloOk>();
  CHECK(ok.session == 1);
  CHECK(ok.session_secret == 55);
}

TEST_CASE("a client with heartbeats chooses its idle time, and may repeat the hello of its own session only") {
  PerimeterFixture fixture;
  const auto client = fixture.network.connect();
  wire::Hello hello{.capabilities = wire::capability_sessions | wire::capability_heartbeats, .session_expiry_ms = 1};
  for (int beat = 0; beat < 3; ++beat) {
    fixture.send_and_poll(client, hello_frame(hello), 2);
    fixture.execute_and_poll(3);
    const auto ok = fixture.read(client).at(0).as<wire::HelloOk>();
    CHECK(ok.session == 1);
    CHECK(ok.session_expiry_ms == wire::min_session_expiry_ms);
    hello.resume_session = ok.session;
    hello.resume_secret = ok.session_secret;
  }
  CHECK(fixture.sequencer.last_seq() == 3);
  hello.resume_session = 2;
  fixture.send_and_poll(client, hello_frame(hello), 3);
  CHECK(fixture.read(client).at(0).error().code == WireError::malformed);
}

TEST_CASE("a connection gets an error and closes when its session expires or is resumed on another connection") {
  for (const auto& [event, error] : {std::pair{SessionEvent::moved, WireError::session_moved},
                                     std::pair{SessionEvent::expired, WireError::no_session}}) {
    PerimeterFixture fixture;
    const auto client = fixture.connect_client();
    fixture.send_and_poll(client, deposit_frame(1));  // Never gets a reply.
    fixture.push_reply({.route = fixture.routes.at(1),
                        .request = 1,
                        .outcome = Outcome::session,
                        .replies = 0,
                        .detail = static_cast<std::uint32_t>(event)},
                       {});
    fixture.poll_times(4);
    const auto read = fixture.read(client);
    REQUIRE(read.size() == 1);
    CHECK(read[0].header.request == 0);
    CHECK(read[0].error().code == error);
    CHECK_FALSE(fixture.network.is_open(client));
  }
}

TEST_CASE("the slot of a connection closed while paused can be reused") {
  PerimeterFixture fixture({.pool = small_pool});
  const auto busy = fixture.connect_client();
  wire::Hello hello;
  hello.resume_session = 555;
  const auto client = fixture.network.connect();
  fixture.send_and_poll(client, hello_frame(hello) + deposit_frame(1), 2);
  RecordCursor records(fixture.pool.view(2).payload);
  const RouteId route = record_prefix(*records.next()->header).route;
  fixture.network.set_chunk_bytes(3000);
  fixture.send_and_poll(busy, deposit_frames(200), 10);
  REQUIRE(fixture.network.is_paused(busy));
  fixture.push_reply({.route = route,
                      .request = 555,
                      .outcome = Outcome::session,
                      .detail = static_cast<std::uint32_t>(SessionEvent::unknown)},
                     {});
  fixture.poll_times(4);
  REQUIRE(fixture.network.is_paused(busy));
  CHECK(fixture.read(client).at(0).error().code == WireError::no_session);
  CHECK_FALSE(fixture.network.is_open(client));
  for (int i = 0; i != 100; ++i) fixture.execute_and_poll(1);
  fixture.steady_ns += 60'000'000'000;
  fixture.poll_times(2);
  fixture.connect_client();
  CHECK(fixture.handshake.header.kind == FrameKind::hello_ok);
}

TEST_CASE("exceeding the session limit returns overload and closes the connection") {
  PerimeterFixture fixture;
  const auto client = fixture.network.connect();
  fixture.send_and_poll(client, hello_frame(), 2);
  RecordCursor records(fixture.pool.view(1).payload);
  fixture.push_reply({.route = record_prefix(*records.next()->header).route,
                      .request = 1,
                      .outcome = Outcome::session,
                      .detail = static_cast<std::uint32_t>(SessionEvent::rejected)},
                     {});
  fixture.poll_times(4);
  CHECK(fixture.read(client).at(0).error().code == WireError::overload);
  CHECK_FALSE(fixture.network.is_open(client));
}

TEST_CASE_FIXTURE(ConnectedClient,
                  "a request too far ahead of the client's acknowledgements is rejected and not journaled") {
  const std::string payload = payload_of<Deposit>(std::uint64_t{1}, std::int64_t{1});
  wire::FrameHeader header{.kind = FrameKind::request,
                           .ack_distance = 1024,
                           .request = 5000,
                           .message_type = message_id<Deposit>,
                           .actor_type = teller_type};
  fixture.network.client_sends(client, frame(header, payload));
  header.ack_distance = 1023;
  fixture.send_and_poll(client, frame(header, payload), 2);
  CHECK(fixture.read(client).at(0).error().code == WireError::window);
  CHECK(fixture.stamped() == 1);
}

TEST_CASE_FIXTURE(
    ConnectedClient,
    "one reply completes a request and its retry, and a reply with no pending request still reaches the client") {
  fixture.send_and_poll(client, deposit_frame(1) + deposit_frame(1));
  for (const std::uint16_t replies : {std::uint16_t{2}, std::uint16_t{0}}) {
    fixture.push_reply({.route = fixture.routes.at(1), .request = 1, .outcome = Outcome::no_reply, .replies = replies},
                       {});
  }
  fixture.poll_times(2);
  CHECK(fixture.read(client).size() == 2);
  fixture.send_and_poll(client, frame({.kind = FrameKind::goodbye}, ""));  // Handled immediately: nothing is in flight.
  CHECK(fixture.perimeter.metrics().session_records_total.value() == 2);
}

TEST_CASE("a follower redirects clients to the leader") {
  Leadership leadership;
  leadership.leader = 3;
  PerimeterFixture fixture({.leadership = &leadership});
  const auto client = fixture.network.connect();
  fixture.send_and_poll(client, hello_frame(), 3);
  const auto read = fixture.read(client);
  REQUIRE(read.size() == 1);
  CHECK(read[0].error().code == WireError::not_leader);
  CHECK(read[0].error().detail == 3);
  CHECK_FALSE(fixture.network.is_open(client));
  CHECK(fixture.sequencer.last_seq() == 0);
}

TEST_CASE("a member that does not serve queries redirects them to the leader") {
  Leadership leadership;
  leadership.leader = 3;
  PerimeterFixture fixture({.with_queries = false, .leadership = &leadership});
  const auto client = fixture.network.connect();
  fixture.send_and_poll(client, hello_frame(wire::Hello{}) + query_frame(1), 3);
  const auto read = fixture.read(client);
  REQUIRE(read.size() == 2);
  CHECK(read[1].error().code == WireError::not_leader);
  CHECK(read[1].error().detail == 3);
  CHECK_FALSE(fixture.network.is_open(client));
}

TEST_CASE("losing leadership disconnects clients with sessions but keeps idle sessionless clients") {
  Leadership leadership;
  leadership.sequencing = true;
  PerimeterFixture fixture({.leadership = &leadership});
  const auto client = fixture.network.connect();
  const auto reader = fixture.network.connect();
  fixture.network.client_sends(client, hello_frame());
  fixture.send_and_poll(reader, hello_frame(wire::Hello{}), 2);
  fixture.execute_and_poll(2);
  REQUIRE(fixture.read(client).size() == 1);
  fixture.send_and_poll(client, deposit_frame(1), 2);
  leadership.step_down();
  fixture.poll_times(3);
  const auto read = fixture.read(client);
  REQUIRE(read.size() == 1);
  CHECK(read[0].error().code == WireError::not_leader);
  CHECK_FALSE(fixture.network.is_open(client));
  CHECK(fixture.network.is_open(reader));
  fixture.execute();  // The client's request may still commit.
  fixture.poll_times(2);
  leadership.sequencing = true;
  CHECK(fixture.network.is_open(reader));
}

}  // namespace lockstep::perimeter_session_test
