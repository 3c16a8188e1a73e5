// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/perimeter.hpp"

#include <doctest/doctest.h>

#include <string>

#include "base/testing/results.hpp"
#include "runtime/testing/perimeter_fixture.hpp"

namespace lockstep::perimeter_test {

using namespace lockstep::testing;
using lockstep::wire::FrameKind;
using lockstep::wire::WireError;

TEST_CASE("the handshake returns the session and the connection limits") {
  PerimeterFixture::Options options;
  options.perimeter.schema_id = 77;
  options.perimeter.draw_secret = [] { return std::uint64_t{1234}; };
  PerimeterFixture fixture(options);
  fixture.connect_client();
  REQUIRE(fixture.handshake.header.kind == FrameKind::hello_ok);
  REQUIRE(fixture.handshake.payload.size() == offsetof(wire::HelloOk, idempotency_window_ms));
  const auto ok = fixture.handshake.as<wire::HelloOk>();
  CHECK(ok.session == 1);  // A session's id is the sequence number of the record that opened it.
  CHECK(ok.session_secret == 1234);
  CHECK(ok.schema_id == 77);
  CHECK(ok.version == 2);
  CHECK(ok.max_in_flight == 1024);
  CHECK(ok.reply_window == 1024);
  CHECK(ok.session_expiry_ms == 60'000);
  fixture.connect_client();
  const auto second = fixture.handshake.as<wire::HelloOk>();
  CHECK(second.session != ok.session);
}

TEST_CASE_FIXTURE(ConnectedClient, "a request is sequenced unchanged and its reply carries the request number") {
  const std::string payload = payload_of<Deposit>(std::uint64_t{9}, std::int64_t{42});
  wire::FrameHeader header{.kind = FrameKind::request,
                           .ack_distance = 4,
                           .request = 17,
                           .message_type = message_id<Deposit>,
                           .actor_type = teller_type,
                           .key = 9};
  fixture.send_and_poll(client, frame(header, payload));
  REQUIRE(fixture.pool.sealed() == 2);
  RecordCursor records(fixture.pool.view(2).payload);
  const auto record = must(records.next());
  CHECK(record.header->kind == RecordKind::message);
  CHECK(record.header->request == 17);
  CHECK(record.header->ack_distance == 4);
  CHECK(record.header->key == 9);
  CHECK(record.header->actor_type == teller_type);
  CHECK(record.header->timestamp_ns == 1'000'000);
  CHECK(std::string_view(reinterpret_cast<const char*>(record.payload.data()), record.payload.size()) == payload);

  fixture.execute_and_poll(2);
  const auto read = fixture.read(client);
  REQUIRE(read.size() == 1);
  CHECK(read[0].header.kind == FrameKind::reply);
  CHECK(read[0].header.request == 17);
  CHECK(read[0].header.message_type == message_id<Deposit>);
  CHECK(read[0].payload == payload);
}

TEST_CASE("frames split at any byte produce the same records") {
  for (const std::size_t chunk : {1U, 7U, 31U, 33U, 100U}) {
    PerimeterFixture fixture;
    fixture.network.set_chunk_bytes(chunk);
    const auto client = fixture.network.connect();
    fixture.network.client_sends(client, hello_frame() + deposit_frames(20));
    while (fixture.poll() != 0) fixture.execute();
    CHECK(fixture.stamped() == 20);
    const auto read = fixture.read(client);
    REQUIRE(read.size() == 21);
    for (std::uint64_t request = 1; request <= 20; ++request) CHECK(read[request].header.request == request);
  }
}

TEST_CASE_FIXTURE(ConnectedClient, "replies from one poll iteration are combined into one send") {
  fixture.send_and_poll(client, deposit_frames(50));
  CHECK(fixture.execute() == 50);
  fixture.poll();
  CHECK(fixture.network.client_reads(client).empty());
  fixture.poll();
  CHECK(fixture.read(client).size() == 50);
}

TEST_CASE_FIXTURE(ConnectedClient,
                  "an invalid request gets an error, is not journaled and leaves the connection open") {
  const std::string good = payload_of<Deposit>(std::uint64_t{1}, std::int64_t{1});

  SUBCASE("a message type for which the actor has no handler") {
    fixture.send_and_poll(client, message_frame<Withdraw>(FrameKind::request, 1, 1, good), 2);
    const auto read = fixture.read(client);
    REQUIRE(read.size() == 1);
    CHECK(read[0].header.kind == FrameKind::error);
    CHECK(read[0].header.request == 1);
    CHECK(read[0].error().code == WireError::unknown_type);
  }
  SUBCASE("a message that only actors may send") {
    fixture.send_and_poll(client, message_frame<Accrue>(FrameKind::request, 1, 1, payload_of<Accrue>(5U)), 2);
    CHECK(fixture.read(client).at(0).error().code == WireError::unknown_type);
  }
  SUBCASE("a request or a query with a key outside Keys") {
    fixture.send_and_poll(client, message_frame<Deposit>(FrameKind::request, 1, UINT64_MAX, good), 2);
    CHECK(fixture.read(client).at(0).error().code == WireError::invalid_key);
    fixture.send_and_poll(client, message_frame<GetBalance>(FrameKind::query, 1, UINT64_MAX, good), 2);
    CHECK(fixture.read(client).at(0).error().code == WireError::invalid_key);
  }
  SUBCASE("an actor type that does not exist") {
    wire::FrameHeader header{
        .kind = FrameKind::request, .request = 1, .message_type = message_id<Deposit>, .actor_type = 12345};
    fixture.send_and_poll(client, frame(header, good), 2);
    CHECK(fixture.read(client).at(0).error().code == WireError::unknown_type);
  }
  SUBCASE("a query sent as a request, and a request sent as a query") {
    const std::string query = payload_of<GetBalance>(std::uint64_t{1});
    fixture.network.client_sends(client, message_frame<GetBalance>(FrameKind::request, 1, 1, query));
    fixture.send_and_poll(client, message_frame<Deposit>(FrameKind::query, 2, 1, good), 2);
    const auto read = fixture.read(client);
    REQUIRE(read.size() == 2);
    CHECK(read[0].error().code == WireError::unknown_type);
    CHECK(read[1].error().code == WireError::unknown_type);
  }
  SUBCASE("a payload that fails verification") {
    fixture.send_and_poll(client, message_frame<Deposit>(FrameKind::request, 1, 1, std::string(24, '\xff')), 2);
    CHECK(fixture.read(client).at(0).error().code == WireError::verification_failed);
  }
  SUBCASE("an empty payload") {
    fixture.send_and_poll(client, message_frame<Deposit>(FrameKind::request, 1, 1, ""), 2);
    CHECK(fixture.read(client).at(0).error().code == WireError::verification_failed);
  }
  CHECK(fixture.stamped() == 0);
  CHECK_FALSE(fixture.sequencer.has_open_records());
  fixture.send_and_poll(client, deposit_frame(2));
  CHECK(fixture.stamped() == 1);
}

TEST_CASE("a protocol violation gets an error and closes only that connection") {
  PerimeterFixture fixture;
  const auto other = fixture.connect_client();
  const auto client = fixture.network.connect();
  WireError expected = WireError::malformed;
  SUBCASE("garbage") {
    fixture.network.client_sends(client, std::string(64, 'x'));
  }
  SUBCASE("a request before the handshake") {
    fixture.network.client_sends(client, deposit_frame(1));
  }
  SUBCASE("a second handshake on a connection that has a session") {
    fixture.network.client_sends(client, hello_frame() + hello_frame());
  }
  SUBCASE("a client sends a frame kind that only servers may send") {
    fixture.network.client_sends(client, hello_frame() + frame({.kind = FrameKind::reply}, ""));
  }
  SUBCASE("request number 0") {
    fixture.network.client_sends(client, hello_frame() + deposit_frame(0));
  }
  SUBCASE("undefined flags") {
    std::string bytes = deposit_frame(1);
    bytes[5] = 1;
    fixture.network.client_sends(client, hello_frame() + bytes);
  }
  SUBCASE("a header that declares an oversized payload, without the payload") {
    wire::FrameHeader header{.kind = FrameKind::request, .request = 1};
    std::string bytes = frame(header, "");
    bytes[3] = 0x7f;
    fixture.network.client_sends(client, hello_frame() + bytes);
    expected = WireError::too_large;
  }
  SUBCASE("a handshake with the wrong magic number") {
    wire::Hello hello;
    hello.magic = 1;
    fixture.network.client_sends(client, hello_frame(hello));
  }
  SUBCASE("an unsupported protocol version") {
    wire::Hello hello;
    hello.version_min = wire::protocol_version + 1;
    hello.version_max = 9;
    fixture.network.client_sends(client, hello_frame(hello));
    expected = WireError::version;
  }
  SUBCASE("resuming an unknown session") {
    wire::Hello hello;
    hello.resume_session = 5;
    fixture.network.client_sends(client, hello_frame(hello));
    expected = WireError::no_session;
  }
  fixture.poll_times(4);
  fixture.execute_and_poll(4);
  const auto read = fixture.read(client);
  REQUIRE_FALSE(read.empty());
  CHECK(read.back().header.kind == FrameKind::error);
  CHECK(read.back().error().code == expected);
  CHECK(read.back().payload.size() > sizeof(wire::ErrorBody));
  CHECK_FALSE(fixture.network.is_open(client));
  CHECK(fixture.stamped() == 0);
  CHECK(fixture.perimeter.metrics().errors_total[static_cast<std::size_t>(expected)].value() == 1);

  fixture.send_and_poll(other, deposit_frame(1));
  CHECK(fixture.stamped() == 1);
}

TEST_CASE("a FlatBuffer with exponential verification cost is rejected quickly") {
  // Build a chain of 40 tables in which each refers to the next twice. That gives 2^40 paths to verify in 600 bytes.
  flatbuffers::FlatBufferBuilder builder;
  auto node = CreateNode(builder);
  for (int i = 0; i != 40; ++i) node = CreateNode(builder, node, node);
  builder.Finish(node);
  PerimeterFixture fixture;
  const auto client = fixture.connect_client();
  fixture.send_and_poll(
      client,
      message_frame<testing::Node>(FrameKind::request, 1, 1,
                                   {reinterpret_cast<const char*>(builder.GetBufferPointer()), builder.GetSize()}),
      2);
  CHECK(fixture.read(client).at(0).error().code == WireError::verification_failed);
}

TEST_CASE_FIXTURE(ConnectedClient, "a handler failure is returned as an error that includes its cause") {
  fixture.send_and_poll(client, deposit_frame(8));
  RecordCursor records(fixture.pool.view(2).payload);
  fixture.send_reply(*records.next()->header, {}, Outcome::trapped, 4);
  fixture.poll_times(2);
  const auto read = fixture.read(client);
  REQUIRE(read.size() == 1);
  CHECK(read[0].header.request == 8);
  CHECK(read[0].error().code == WireError::trapped);
  CHECK(read[0].error().detail == 4);
}

TEST_CASE_FIXTURE(ConnectedClient, "a handler that does not reply produces an empty reply frame") {
  fixture.send_and_poll(client, deposit_frame(8));
  RecordCursor records(fixture.pool.view(2).payload);
  RecordHeader record = *records.next()->header;
  record.message_type = 0;
  fixture.send_reply(record, {}, Outcome::no_reply);
  fixture.poll_times(2);
  const auto read = fixture.read(client);
  REQUIRE(read.size() == 1);
  CHECK(read[0].header.kind == FrameKind::reply);
  CHECK(read[0].header.message_type == 0);
  CHECK(read[0].payload.empty());
}

TEST_CASE("a full batch pool pauses reading from clients without losing requests") {
  PerimeterFixture fixture({.pool = small_pool});
  const auto first = fixture.connect_client();
  const auto second = fixture.connect_client();
  fixture.network.set_chunk_bytes(3000);
  fixture.send_and_poll(first, deposit_frames(200), 10);
  CHECK(fixture.network.is_paused(first));
  CHECK(fixture.pool.sealed() == 4);
  fixture.send_and_poll(second, deposit_frame(1));
  CHECK(fixture.network.is_paused(second));
  int executed = 0;
  for (int i = 0; i != 100; ++i) {
    executed += fixture.execute();
    fixture.poll();
  }
  CHECK(executed == 201);
  CHECK_FALSE(fixture.network.is_paused(first));
  CHECK_FALSE(fixture.network.is_paused(second));
  const auto read = fixture.read(first);
  REQUIRE(read.size() == 200);
  for (std::uint64_t i = 0; i != 200; ++i) CHECK(read[i].header.request == i + 1);
  CHECK(fixture.read(second).size() == 1);
}

TEST_CASE("a connection at max_in_flight is paused until replies arrive") {
  PerimeterFixture::Options options;
  options.perimeter.codec.max_in_flight = 4;
  PerimeterFixture fixture(options);
  const auto client = fixture.connect_client();
  const auto other = fixture.connect_client();
  fixture.send_and_poll(client, deposit_frames(10), 3);
  CHECK(fixture.stamped() == 4);
  CHECK(fixture.network.is_paused(client));
  fixture.send_and_poll(other, deposit_frame(1));
  CHECK(fixture.stamped() == 5);
  for (int i = 0; i != 10; ++i) fixture.execute_and_poll(1);
  CHECK(fixture.read(client).size() == 10);
  CHECK_FALSE(fixture.network.is_paused(client));
}

TEST_CASE("a client that does not read is disconnected without blocking other clients") {
  PerimeterFixture::Options options;
  options.perimeter.max_output_bytes = 2000;
  PerimeterFixture fixture(options);
  const auto stalled = fixture.connect_client();
  const auto other = fixture.connect_client();
  fixture.network.set_reading(stalled, false);
  for (std::uint64_t request = 1; request <= 100; ++request) {
    if (fixture.network.is_open(stalled)) fixture.network.client_sends(stalled, deposit_frame(request));
    fixture.poll();
    fixture.execute();
  }
  fixture.poll_times(2);
  CHECK_FALSE(fixture.network.is_open(stalled));
  CHECK(fixture.perimeter.metrics().cut_off_total.value() == 1);
  CHECK(fixture.replies.is_empty());
  fixture.send_and_poll(other, deposit_frame(1));
  fixture.execute_and_poll(2);
  CHECK(fixture.read(other).size() == 1);
}

TEST_CASE_FIXTURE(ConnectedClient, "a reply to a closed connection is dropped even if the slot was reused") {
  fixture.send_and_poll(client, deposit_frame(1));
  fixture.network.client_closes(client);
  fixture.poll();
  const auto next = fixture.connect_client();
  fixture.execute_and_poll(2);
  CHECK(fixture.perimeter.metrics().orphans_total.value() == 1);
  CHECK(fixture.read(next).empty());
}

TEST_CASE_FIXTURE(ConnectedClient, "a query goes to the executor that owns the actor and is never journaled") {
  const std::string payload = payload_of<GetBalance>(std::uint64_t{6});
  fixture.send_and_poll(client, message_frame<GetBalance>(FrameKind::query, 3, 6, payload));
  CHECK(fixture.stamped() == 0);
  const auto asked = fixture.queries.peek();
  REQUIRE_FALSE(asked.empty());
  QueryFrame query;
  std::memcpy(&query, asked.data(), sizeof query);
  CHECK(query.request == 3);
  CHECK(query.key == 6);
  CHECK(query.length == payload.size());
  fixture.queries.release();
  fixture.push_reply({query.route, query.request, message_id<Balance>, 0}, {});
  fixture.poll_times(2);
  const auto read = fixture.read(client);
  REQUIRE(read.size() == 1);
  CHECK(read[0].header.request == 3);
}

TEST_CASE("a node that does not serve queries rejects them as unsupported") {
  PerimeterFixture fixture({.with_queries = false});
  const auto client = fixture.connect_client();
  fixture.send_and_poll(client, query_frame(3), 2);
  CHECK(fixture.read(client).at(0).error().code == WireError::unsupported);
}

TEST_CASE("a full query ring pauses the connection without losing queries") {
  PerimeterFixture::Options options;
  options.perimeter.codec.reply_window = 4096;
  options.perimeter.shares.shared_in_flight = 4096;
  PerimeterFixture fixture(options);
  const auto client = fixture.connect_client();
  std::string bytes;
  for (std::uint64_t request = 1; request <= 4000; ++request) bytes += query_frame(request);
  fixture.send_and_poll(client, bytes, 3);
  CHECK(fixture.network.is_paused(client));
  std::uint64_t expected = 0;
  for (int i = 0; i != 20; ++i) {
    for (auto asked = fixture.queries.peek(); !asked.empty(); asked = fixture.queries.peek()) {
      QueryFrame query;
      std::memcpy(&query, asked.data(), sizeof query);
      CHECK(query.request == ++expected);
      fixture.queries.release();
    }
    fixture.poll();
  }
  CHECK(expected == 4000);
}

TEST_CASE_FIXTURE(ConnectedClient, "a client's goodbye frame closes the connection after in-flight requests complete") {
  fixture.send_and_poll(client, deposit_frame(1) + frame({.kind = FrameKind::goodbye}, ""), 3);
  CHECK(fixture.network.is_open(client));
  fixture.execute_and_poll(3);
  CHECK(fixture.read(client).size() == 1);
  CHECK(fixture.routes.size() == 1);
  fixture.execute();  // Executes the session_close record.
  fixture.poll_times(3);
  CHECK(fixture.routes.empty());
  CHECK_FALSE(fixture.network.is_open(client));
}

TEST_CASE("shutdown completes in-flight requests, ignores new ones, sends goodbye and closes") {
  PerimeterFixture fixture;
  const auto busy = fixture.connect_client();
  const auto idle = fixture.connect_client();
  fixture.send_and_poll(busy, deposit_frame(1));
  fixture.perimeter.request_stop(1000);
  fixture.poll();
  CHECK_FALSE(fixture.network.is_listening());
  fixture.send_and_poll(busy, deposit_frame(2), 3);
  CHECK_FALSE(fixture.perimeter.stopped());
  CHECK(fixture.perimeter.deadline_ns() == 1000);
  fixture.execute_and_poll(5);
  CHECK(fixture.perimeter.stopped());
  CHECK(fixture.stamped() == 1);
  const auto read = fixture.read(busy);
  REQUIRE(read.size() == 2);
  CHECK(read[0].header.kind == FrameKind::reply);
  CHECK(read[1].header.kind == FrameKind::goodbye);
  CHECK(fixture.read(idle).at(0).header.kind == FrameKind::goodbye);
  CHECK(fixture.network.open_count() == 0);
}

TEST_CASE("an incomplete handshake or frame times out, but an idle connection does not") {
  PerimeterFixture::Options options;
  options.perimeter.frame_timeout_ns = 1000;
  PerimeterFixture fixture(options);
  const auto idle = fixture.connect_client();
  const auto dripping = fixture.connect_client();
  const auto quick = fixture.connect_client();
  fixture.steady_ns = 100;
  fixture.network.connect();  // This client never starts the handshake.
  fixture.poll();
  CHECK(fixture.network.open_count() == 4);
  CHECK(fixture.perimeter.deadline_ns() == 1100);
  const std::string whole = deposit_frame(1);
  fixture.steady_ns = 200;
  fixture.network.client_sends(dripping, whole.substr(0, 5));
  fixture.send_and_poll(quick, whole.substr(0, 5));
  fixture.steady_ns = 1099;
  fixture.network.client_sends(dripping, whole.substr(5, 5));  // Does not extend the deadline.
  fixture.send_and_poll(quick, whole.substr(5) + deposit_frame(2).substr(0, 5), 2);
  CHECK(fixture.network.open_count() == 4);
  fixture.steady_ns = 1100;
  fixture.poll_times(2);
  CHECK(fixture.network.open_count() == 3);  // The client that never started the handshake was disconnected.
  CHECK(fixture.perimeter.deadline_ns() == 1200);
  fixture.steady_ns = 1200;
  fixture.poll_times(2);
  CHECK(fixture.network.open_count() == 2);
  CHECK(fixture.perimeter.deadline_ns() == 2099);  // The client `quick` must finish its second frame by then.
  fixture.send_and_poll(quick, deposit_frame(2).substr(5));
  CHECK(fixture.perimeter.deadline_ns() == INT64_MAX);
  fixture.steady_ns = 1'000'000'000;
  fixture.send_and_poll(idle, deposit_frame(1), 2);
  CHECK(fixture.network.open_count() == 2);
  CHECK(fixture.stamped() == 3);
  CHECK(fixture.perimeter.metrics().overdue_total.value() == 2);
}

TEST_CASE("the frame timeout does not run while the connection is paused") {
  PerimeterFixture::Options options;
  options.perimeter.frame_timeout_ns = 1000;
  options.perimeter.codec.max_in_flight = 4;
  options.perimeter.codec.reply_window = 4;
  PerimeterFixture fixture(options);
  const auto client = fixture.connect_client();
  fixture.send_and_poll(client, deposit_frames(8) + deposit_frame(9).substr(0, 7));
  fixture.steady_ns = 1'000'000;
  fixture.poll_times(3);
  CHECK(fixture.network.open_count() == 1);
  for (int i = 0; i != 6; ++i) {
    fixture.poll();
    fixture.execute();
  }
  fixture.poll_times(2);
  CHECK(fixture.stamped() == 8);
  CHECK(fixture.perimeter.deadline_ns() == 1'001'000);  // The timeout starts when reading resumes.
}

TEST_CASE("a client cannot extend the frame timeout by causing short pauses") {
  PerimeterFixture::Options options;
  options.perimeter.frame_timeout_ns = 1000;
  options.pool = small_pool;
  PerimeterFixture fixture(options);
  const auto dripping = fixture.connect_client();
  const auto accomplice = fixture.connect_client();
  const std::string slow = deposit_frame(1);
  for (std::uint64_t step = 0, request = 0; step != 5 && fixture.network.is_open(dripping); ++step) {
    std::string burst;
    for (int i = 0; i != 200; ++i) burst += deposit_frame(++request);
    fixture.send_and_poll(accomplice, burst, 10);
    fixture.send_and_poll(dripping, slow.substr(step, 1));  // Waits behind the accomplice.
    for (int i = 0; i != 20; ++i) fixture.execute_and_poll(1);
    fixture.steady_ns += 400;
    fixture.poll_times(2);
  }
  CHECK_FALSE(fixture.network.is_open(dripping));
  CHECK(fixture.network.is_open(accomplice));
}

TEST_CASE("shutdown meets its deadline despite outstanding requests and blocked clients") {
  PerimeterFixture::Options options;
  options.perimeter.linger_ns = 500;
  PerimeterFixture fixture(options);
  const auto client = fixture.connect_client();
  fixture.send_and_poll(client, deposit_frame(1));
  fixture.network.set_reading(client, false);
  fixture.perimeter.request_stop(1000);
  fixture.steady_ns = 1000;
  fixture.poll_times(5);
  CHECK_FALSE(fixture.perimeter.stopped());
  CHECK(fixture.perimeter.metrics().outstanding_total.value() == 1);
  CHECK(fixture.perimeter.deadline_ns() == 1500);
  fixture.steady_ns = 1500;
  fixture.poll_times(5);
  CHECK(fixture.perimeter.stopped());
}

}  // namespace lockstep::perimeter_test
