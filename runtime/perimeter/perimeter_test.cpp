// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/perimeter.hpp"

#include <doctest/doctest.h>

#include <string>

#include "runtime/testing/perimeter_fixture.hpp"

using namespace lockstep;
using namespace lockstep::testing;
using lockstep::wire::FrameKind;
using lockstep::wire::WireError;

TEST_CASE("a client is greeted with its session and the limits it has to keep") {
  PerimeterFixture::Options options;
  options.perimeter.schema_id = 77;
  options.perimeter.draw_secret = [] { return std::uint64_t{1234}; };
  PerimeterFixture fixture(options);
  fixture.handshake_done();
  REQUIRE(fixture.handshake.header.kind == FrameKind::hello_ok);
  wire::HelloOk ok;
  REQUIRE(fixture.handshake.payload.size() == sizeof ok);
  std::memcpy(&ok, fixture.handshake.payload.data(), sizeof ok);
  CHECK(ok.session == 1);  // the number of its record
  CHECK(ok.session_secret == 1234);
  CHECK(ok.schema_id == 77);
  CHECK(ok.version == 1);
  CHECK(ok.max_in_flight == 1024);
  CHECK(ok.reply_window == 1024);
  CHECK(ok.session_expiry_ms == 60'000);
  fixture.handshake_done();
  wire::HelloOk second;
  std::memcpy(&second, fixture.handshake.payload.data(), sizeof second);
  CHECK(second.session != ok.session);
}

TEST_CASE("a request is stamped as it was framed, and its answer comes back with its number") {
  PerimeterFixture fixture;
  const auto client = fixture.handshake_done();
  const std::string payload = payload_of<Deposit>(std::uint64_t{9}, std::int64_t{42});
  wire::FrameHeader header;
  header.kind = FrameKind::request;
  header.request = 17;
  header.ack_distance = 4;
  header.message_type = message_id<Deposit>;
  header.actor_type = teller_type;
  header.key = 9;
  fixture.network.client_sends(client, frame(header, payload));
  fixture.turn();
  REQUIRE(fixture.pool.sealed() == 2);
  RecordCursor records(fixture.pool.view(2).payload);
  const auto record = records.next();
  REQUIRE(record.has_value());
  CHECK(record->header->kind == RecordKind::message);
  CHECK(record->header->request == 17);
  CHECK(record->header->ack_distance == 4);
  CHECK(record->header->key == 9);
  CHECK(record->header->actor_type == teller_type);
  CHECK(record->header->timestamp_ns == 1'000'000);
  CHECK(std::string_view(reinterpret_cast<const char*>(record->payload.data()), record->payload.size()) == payload);

  fixture.execute();
  fixture.iterations(2);
  const auto read = fixture.read(client);
  REQUIRE(read.size() == 1);
  CHECK(read[0].header.kind == FrameKind::reply);
  CHECK(read[0].header.request == 17);
  CHECK(read[0].header.message_type == message_id<Deposit>);
  CHECK(read[0].payload == payload);
}

TEST_CASE("frames cut at any byte give the same records") {
  for (const std::size_t chunk : {1U, 7U, 31U, 33U, 100U}) {
    PerimeterFixture fixture;
    fixture.network.set_chunk_bytes(chunk);
    const auto client = fixture.network.connect();
    std::string bytes = hello_frame();
    for (std::uint64_t request = 1; request <= 20; ++request) bytes += deposit_frame(request);
    fixture.network.client_sends(client, bytes);
    while (fixture.turn() != 0) fixture.execute();
    CHECK(fixture.stamped() == 20);
    const auto read = fixture.read(client);
    REQUIRE(read.size() == 21);
    for (std::uint64_t request = 1; request <= 20; ++request) CHECK(read[request].header.request == request);
  }
}

TEST_CASE("a client is sent what a turn has for it in one piece") {
  PerimeterFixture fixture;
  const auto client = fixture.handshake_done();
  std::string bytes;
  for (std::uint64_t request = 1; request <= 50; ++request) bytes += deposit_frame(request);
  fixture.network.client_sends(client, bytes);
  fixture.turn();
  CHECK(fixture.execute() == 50);
  fixture.turn();
  CHECK(fixture.network.client_reads(client).empty());
  fixture.turn();
  CHECK(fixture.read(client).size() == 50);
}

TEST_CASE("what may not enter is answered, leaves no trace, and the connection goes on") {
  PerimeterFixture fixture;
  const auto client = fixture.handshake_done();
  const std::string good = payload_of<Deposit>(std::uint64_t{1}, std::int64_t{1});

  SUBCASE("a message type the actor does not receive") {
    fixture.network.client_sends(client, message_frame<Withdraw>(FrameKind::request, 1, 1, good));
    fixture.iterations(2);
    const auto read = fixture.read(client);
    REQUIRE(read.size() == 1);
    CHECK(read[0].header.kind == FrameKind::error);
    CHECK(read[0].header.request == 1);
    CHECK(read[0].error().code == WireError::unknown_type);
  }
  SUBCASE("an actor type that does not exist") {
    wire::FrameHeader header;
    header.kind = FrameKind::request;
    header.request = 1;
    header.message_type = message_id<Deposit>;
    header.actor_type = 12345;
    fixture.network.client_sends(client, frame(header, good));
    fixture.iterations(2);
    CHECK(fixture.read(client).at(0).error().code == WireError::unknown_type);
  }
  SUBCASE("a query sent as a request, and a request sent as a query") {
    const std::string query = payload_of<GetBalance>(std::uint64_t{1});
    fixture.network.client_sends(client, message_frame<GetBalance>(FrameKind::request, 1, 1, query));
    fixture.network.client_sends(client, message_frame<Deposit>(FrameKind::query, 2, 1, good));
    fixture.iterations(2);
    const auto read = fixture.read(client);
    REQUIRE(read.size() == 2);
    CHECK(read[0].error().code == WireError::unknown_type);
    CHECK(read[1].error().code == WireError::unknown_type);
  }
  SUBCASE("a payload that is no message of its type") {
    fixture.network.client_sends(client, message_frame<Deposit>(FrameKind::request, 1, 1, std::string(24, '\xff')));
    fixture.iterations(2);
    CHECK(fixture.read(client).at(0).error().code == WireError::verification_failed);
  }
  SUBCASE("an empty payload") {
    fixture.network.client_sends(client, message_frame<Deposit>(FrameKind::request, 1, 1, ""));
    fixture.iterations(2);
    CHECK(fixture.read(client).at(0).error().code == WireError::verification_failed);
  }
  CHECK(fixture.stamped() == 0);
  CHECK_FALSE(fixture.sequencer.has_open_records());
  fixture.network.client_sends(client, deposit_frame(2));
  fixture.turn();
  CHECK(fixture.stamped() == 1);
}

TEST_CASE("what is not of the protocol gets an error and ends the connection, the others unharmed") {
  PerimeterFixture fixture;
  const auto other = fixture.handshake_done();
  const auto client = fixture.network.connect();
  WireError expected = WireError::malformed;
  SUBCASE("garbage") {
    fixture.network.client_sends(client, std::string(64, 'x'));
  }
  SUBCASE("a request before the hello") {
    fixture.network.client_sends(client, deposit_frame(1));
  }
  SUBCASE("a second hello") {
    fixture.network.client_sends(client, hello_frame() + hello_frame());
  }
  SUBCASE("a frame only a node sends") {
    wire::FrameHeader header;
    header.kind = FrameKind::reply;
    fixture.network.client_sends(client, hello_frame() + frame(header, ""));
  }
  SUBCASE("request number 0") {
    fixture.network.client_sends(client, hello_frame() + deposit_frame(0));
  }
  SUBCASE("flags nobody defined") {
    std::string bytes = deposit_frame(1);
    bytes[5] = 1;
    fixture.network.client_sends(client, hello_frame() + bytes);
  }
  SUBCASE("a length beyond the limit, long before its bytes arrive") {
    wire::FrameHeader header;
    header.kind = FrameKind::request;
    header.request = 1;
    std::string bytes = frame(header, "");
    bytes[3] = 0x7f;
    fixture.network.client_sends(client, hello_frame() + bytes);
    expected = WireError::too_large;
  }
  SUBCASE("a hello of another protocol") {
    wire::Hello hello;
    hello.magic = 1;
    fixture.network.client_sends(client, hello_frame(hello));
  }
  SUBCASE("a version this node does not speak") {
    wire::Hello hello;
    hello.version_min = 2;
    hello.version_max = 9;
    fixture.network.client_sends(client, hello_frame(hello));
    expected = WireError::version;
  }
  SUBCASE("a session to resume that there is not") {
    wire::Hello hello;
    hello.resume_session = 5;
    fixture.network.client_sends(client, hello_frame(hello));
    expected = WireError::no_session;
  }
  fixture.iterations(4);
  fixture.execute();
  fixture.iterations(4);
  const auto read = fixture.read(client);
  REQUIRE_FALSE(read.empty());
  CHECK(read.back().header.kind == FrameKind::error);
  CHECK(read.back().error().code == expected);
  CHECK(read.back().payload.size() > sizeof(wire::ErrorBody));
  CHECK_FALSE(fixture.network.is_open(client));
  CHECK(fixture.stamped() == 0);
  CHECK(fixture.perimeter.metrics().errors_total[static_cast<std::size_t>(expected)].value() == 1);

  fixture.network.client_sends(other, deposit_frame(1));
  fixture.turn();
  CHECK(fixture.stamped() == 1);
}

TEST_CASE("a buffer whose tables share children is refused in a moment, not verified for seconds") {
  // Each of 40 nodes points at the next twice: 2^40 paths in 600 bytes.
  flatbuffers::FlatBufferBuilder builder;
  auto node = CreateNode(builder);
  for (int i = 0; i != 40; ++i) node = CreateNode(builder, node, node);
  builder.Finish(node);
  PerimeterFixture fixture;
  const auto client = fixture.handshake_done();
  fixture.network.client_sends(
      client, message_frame<Node>(FrameKind::request, 1, 1,
                                  {reinterpret_cast<const char*>(builder.GetBufferPointer()), builder.GetSize()}));
  fixture.iterations(2);
  CHECK(fixture.read(client).at(0).error().code == WireError::verification_failed);
}

TEST_CASE("a trapped handler is an error to the client that asked, with the trap's kind") {
  PerimeterFixture fixture;
  const auto client = fixture.handshake_done();
  fixture.network.client_sends(client, deposit_frame(8));
  fixture.turn();
  RecordCursor records(fixture.pool.view(2).payload);
  fixture.send_reply(*records.next()->header, {}, Outcome::trapped, 4);
  fixture.iterations(2);
  const auto read = fixture.read(client);
  REQUIRE(read.size() == 1);
  CHECK(read[0].header.request == 8);
  CHECK(read[0].error().code == WireError::trapped);
  CHECK(read[0].error().detail == 4);
}

TEST_CASE("a request without a reply ends in an empty one") {
  PerimeterFixture fixture;
  const auto client = fixture.handshake_done();
  fixture.network.client_sends(client, deposit_frame(8));
  fixture.turn();
  RecordCursor records(fixture.pool.view(2).payload);
  RecordHeader record = *records.next()->header;
  record.message_type = 0;
  fixture.send_reply(record, {}, Outcome::no_reply);
  fixture.iterations(2);
  const auto read = fixture.read(client);
  REQUIRE(read.size() == 1);
  CHECK(read[0].header.kind == FrameKind::reply);
  CHECK(read[0].header.message_type == 0);
  CHECK(read[0].payload.empty());
}

TEST_CASE("a full pool pauses reading and loses nothing") {
  PerimeterFixture::Options options;
  options.pool = {.slabs = 2, .max_batch_bytes = 4096, .executors = 1, .last_index = 0};
  PerimeterFixture fixture(options);
  const auto first = fixture.handshake_done();
  const auto second = fixture.handshake_done();
  std::string bytes;
  for (std::uint64_t request = 1; request <= 200; ++request) bytes += deposit_frame(request);
  fixture.network.set_chunk_bytes(3000);
  fixture.network.client_sends(first, bytes);
  fixture.iterations(10);
  CHECK(fixture.network.is_paused(first));
  CHECK(fixture.pool.sealed() == 4);
  fixture.network.client_sends(second, deposit_frame(1));
  fixture.turn();
  CHECK(fixture.network.is_paused(second));
  int executed = 0;
  for (int i = 0; i != 100; ++i) {
    executed += fixture.execute();
    fixture.turn();
  }
  CHECK(executed == 201);
  CHECK_FALSE(fixture.network.is_paused(first));
  CHECK_FALSE(fixture.network.is_paused(second));
  const auto read = fixture.read(first);
  REQUIRE(read.size() == 200);
  for (std::uint64_t i = 0; i != 200; ++i) CHECK(read[i].header.request == i + 1);
  CHECK(fixture.read(second).size() == 1);
}

TEST_CASE("a connection with too many unanswered requests is not read until they are answered") {
  PerimeterFixture::Options options;
  options.perimeter.codec.max_in_flight = 4;
  PerimeterFixture fixture(options);
  const auto client = fixture.handshake_done();
  const auto other = fixture.handshake_done();
  std::string bytes;
  for (std::uint64_t request = 1; request <= 10; ++request) bytes += deposit_frame(request);
  fixture.network.client_sends(client, bytes);
  fixture.iterations(3);
  CHECK(fixture.stamped() == 4);
  CHECK(fixture.network.is_paused(client));
  fixture.network.client_sends(other, deposit_frame(1));
  fixture.turn();
  CHECK(fixture.stamped() == 5);
  for (int i = 0; i != 10; ++i) {
    fixture.execute();
    fixture.turn();
  }
  CHECK(fixture.read(client).size() == 10);
  CHECK_FALSE(fixture.network.is_paused(client));
}

TEST_CASE("a client that does not read is cut off at its limit, and its answers stop nobody") {
  PerimeterFixture::Options options;
  options.perimeter.max_output_bytes = 2000;
  PerimeterFixture fixture(options);
  const auto deaf = fixture.handshake_done();
  const auto other = fixture.handshake_done();
  fixture.network.set_reading(deaf, false);
  for (std::uint64_t request = 1; request <= 100; ++request) {
    if (fixture.network.is_open(deaf)) fixture.network.client_sends(deaf, deposit_frame(request));
    fixture.turn();
    fixture.execute();
  }
  fixture.iterations(2);
  CHECK_FALSE(fixture.network.is_open(deaf));
  CHECK(fixture.perimeter.metrics().cut_off_total.value() == 1);
  CHECK(fixture.replies.is_empty());
  fixture.network.client_sends(other, deposit_frame(1));
  fixture.turn();
  fixture.execute();
  fixture.iterations(2);
  CHECK(fixture.read(other).size() == 1);
}

TEST_CASE("an answer whose client has gone is dropped, even when another took its place") {
  PerimeterFixture fixture;
  const auto client = fixture.handshake_done();
  fixture.network.client_sends(client, deposit_frame(1));
  fixture.turn();
  fixture.network.client_closes(client);
  fixture.turn();
  const auto next = fixture.handshake_done();
  fixture.execute();
  fixture.iterations(2);
  CHECK(fixture.perimeter.metrics().orphans_total.value() == 1);
  CHECK(fixture.read(next).empty());
}

TEST_CASE("connections beyond the limit are closed as they come, and the place of one that left is used again") {
  PerimeterFixture::Options options;
  options.perimeter.max_connections = 2;
  PerimeterFixture fixture(options);
  const auto first = fixture.handshake_done();
  fixture.handshake_done();
  const auto third = fixture.network.connect();
  fixture.iterations(2);
  CHECK_FALSE(fixture.network.is_open(third));
  CHECK(fixture.perimeter.metrics().connections_rejected_total.value() == 1);
  fixture.network.client_closes(first);
  fixture.iterations(2);
  fixture.handshake_done();
  CHECK(fixture.handshake.header.kind == FrameKind::hello_ok);
}

TEST_CASE("a query goes to the executor that owns the actor and is never journaled") {
  PerimeterFixture fixture;
  const auto client = fixture.handshake_done();
  const std::string payload = payload_of<GetBalance>(std::uint64_t{6});
  fixture.network.client_sends(client, message_frame<GetBalance>(FrameKind::query, 3, 6, payload));
  fixture.turn();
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
  fixture.iterations(2);
  const auto read = fixture.read(client);
  REQUIRE(read.size() == 1);
  CHECK(read[0].header.request == 3);
}

TEST_CASE("a node without queries says so") {
  PerimeterFixture::Options options;
  options.with_queries = false;
  PerimeterFixture fixture(options);
  const auto client = fixture.handshake_done();
  fixture.network.client_sends(
      client, message_frame<GetBalance>(FrameKind::query, 3, 6, payload_of<GetBalance>(std::uint64_t{6})));
  fixture.iterations(2);
  CHECK(fixture.read(client).at(0).error().code == WireError::unsupported);
}

TEST_CASE("a full query ring holds the connection back and loses nothing") {
  PerimeterFixture::Options options;
  options.perimeter.codec.reply_window = 4096;
  PerimeterFixture fixture(options);
  const auto client = fixture.handshake_done();
  const std::string payload = payload_of<GetBalance>(std::uint64_t{6});
  std::string bytes;
  for (std::uint64_t request = 1; request <= 4000; ++request)
    bytes += message_frame<GetBalance>(FrameKind::query, request, 6, payload);
  fixture.network.client_sends(client, bytes);
  fixture.iterations(3);
  CHECK(fixture.network.is_paused(client));
  std::uint64_t expected = 0;
  for (int i = 0; i != 20; ++i) {
    for (auto asked = fixture.queries.peek(); !asked.empty(); asked = fixture.queries.peek()) {
      QueryFrame query;
      std::memcpy(&query, asked.data(), sizeof query);
      CHECK(query.request == ++expected);
      fixture.queries.release();
    }
    fixture.turn();
  }
  CHECK(expected == 4000);
}

TEST_CASE("after a client's goodbye what is in flight is answered, then the connection ends") {
  PerimeterFixture fixture;
  const auto client = fixture.handshake_done();
  wire::FrameHeader goodbye;
  goodbye.kind = FrameKind::goodbye;
  fixture.network.client_sends(client, deposit_frame(1) + frame(goodbye, ""));
  fixture.iterations(3);
  CHECK(fixture.network.is_open(client));
  fixture.execute();
  fixture.iterations(3);
  CHECK(fixture.read(client).size() == 1);
  CHECK(fixture.routes.size() == 1);
  fixture.execute();  // the end of the session
  fixture.iterations(3);
  CHECK(fixture.routes.empty());
  CHECK_FALSE(fixture.network.is_open(client));
}

TEST_CASE("a stop answers what is in flight, takes nothing new, says goodbye and closes") {
  PerimeterFixture fixture;
  const auto busy = fixture.handshake_done();
  const auto idle = fixture.handshake_done();
  fixture.network.client_sends(busy, deposit_frame(1));
  fixture.turn();
  fixture.perimeter.request_stop(1000);
  fixture.turn();
  CHECK_FALSE(fixture.network.is_listening());
  fixture.network.client_sends(busy, deposit_frame(2));
  fixture.iterations(3);
  CHECK_FALSE(fixture.perimeter.stopped());
  CHECK(fixture.perimeter.deadline_ns() == 1000);
  fixture.execute();
  fixture.iterations(5);
  CHECK(fixture.perimeter.stopped());
  CHECK(fixture.stamped() == 1);
  const auto read = fixture.read(busy);
  REQUIRE(read.size() == 2);
  CHECK(read[0].header.kind == FrameKind::reply);
  CHECK(read[1].header.kind == FrameKind::goodbye);
  CHECK(fixture.read(idle).at(0).header.kind == FrameKind::goodbye);
  CHECK(fixture.network.open_count() == 0);
}

TEST_CASE(
    "a client that owes the rest of its hello or of a frame is closed in time, and one between two frames is not") {
  PerimeterFixture::Options options;
  options.perimeter.frame_timeout_ns = 1000;
  PerimeterFixture fixture(options);
  const auto idle = fixture.handshake_done();
  const auto dripping = fixture.handshake_done();
  const auto quick = fixture.handshake_done();
  fixture.steady_ns = 100;
  fixture.network.connect();  // and says nothing
  fixture.turn();
  CHECK(fixture.network.open_count() == 4);
  CHECK(fixture.perimeter.deadline_ns() == 1100);
  const std::string whole = deposit_frame(1);
  fixture.steady_ns = 200;
  fixture.network.client_sends(dripping, whole.substr(0, 5));
  fixture.network.client_sends(quick, whole.substr(0, 5));
  fixture.turn();
  fixture.steady_ns = 1099;
  fixture.network.client_sends(dripping, whole.substr(5, 5));  // no more time for that
  fixture.network.client_sends(quick, whole.substr(5) + deposit_frame(2).substr(0, 5));
  fixture.iterations(2);
  CHECK(fixture.network.open_count() == 4);
  fixture.steady_ns = 1100;
  fixture.iterations(2);
  CHECK(fixture.network.open_count() == 3);  // the silent one has gone
  CHECK(fixture.perimeter.deadline_ns() == 1200);
  fixture.steady_ns = 1200;
  fixture.iterations(2);
  CHECK(fixture.network.open_count() == 2);
  CHECK(fixture.perimeter.deadline_ns() == 2099);  // of the frame that `quick` began anew
  fixture.network.client_sends(quick, deposit_frame(2).substr(5));
  fixture.turn();
  CHECK(fixture.perimeter.deadline_ns() == INT64_MAX);
  fixture.steady_ns = 1'000'000'000;
  fixture.network.client_sends(idle, deposit_frame(1));
  fixture.iterations(2);
  CHECK(fixture.network.open_count() == 2);
  CHECK(fixture.stamped() == 3);
  CHECK(fixture.perimeter.metrics().overdue_total.value() == 2);
}

TEST_CASE("a frame that waits for the node, not for its client, may take as long as that takes") {
  PerimeterFixture::Options options;
  options.perimeter.frame_timeout_ns = 1000;
  options.perimeter.codec.max_in_flight = 4;
  options.perimeter.codec.reply_window = 4;
  PerimeterFixture fixture(options);
  const auto client = fixture.handshake_done();
  std::string bytes;
  for (std::uint64_t request = 1; request <= 8; ++request) bytes += deposit_frame(request);
  fixture.network.client_sends(client, bytes + deposit_frame(9).substr(0, 7));
  fixture.turn();
  fixture.steady_ns = 1'000'000;
  fixture.iterations(3);
  CHECK(fixture.network.open_count() == 1);
  for (int i = 0; i != 6; ++i) {
    fixture.turn();
    fixture.execute();
  }
  fixture.iterations(2);
  CHECK(fixture.stamped() == 8);
  CHECK(fixture.perimeter.deadline_ns() == 1'001'000);  // now it is the client's turn
}

TEST_CASE("a stop ends at its deadline, whatever is unanswered and whoever does not read") {
  PerimeterFixture::Options options;
  options.perimeter.linger_ns = 500;
  PerimeterFixture fixture(options);
  const auto client = fixture.handshake_done();
  fixture.network.client_sends(client, deposit_frame(1));
  fixture.turn();
  fixture.network.set_reading(client, false);
  fixture.perimeter.request_stop(1000);
  fixture.steady_ns = 1000;
  fixture.iterations(5);
  CHECK_FALSE(fixture.perimeter.stopped());
  CHECK(fixture.perimeter.metrics().outstanding_total.value() == 1);
  CHECK(fixture.perimeter.deadline_ns() == 1500);
  fixture.steady_ns = 1500;
  fixture.iterations(5);
  CHECK(fixture.perimeter.stopped());
}
