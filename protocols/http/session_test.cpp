// SPDX-License-Identifier: Apache-2.0
// Tests the native protocol on the HTTP port, and its JSON payloads.
#include <doctest/doctest.h>

#include <random>

#include "base/testing/skip.hpp"
#include "protocols/http/testing/http_fixture.hpp"

namespace lockstep::http_session_test {

using namespace lockstep::testing;
using wire::FrameKind;
using wire::WireError;

bool lacks_websocket() {
  if (!http::WebSockets::is_available()) report_skip("lockstep was built without wslay");
  return !http::WebSockets::is_available();
}

const std::string direct_request = http_request("GET /v1/session", "", "Connection: Upgrade\r\nUpgrade: lockstep\r\n");

std::string rank_frame(std::uint64_t number) {
  return json_frame(FrameKind::request, number, "/v1/Canvas/1/Rank\n{\"score\":" + std::to_string(number) + "}");
}

nlohmann::json error_json(const ReadFrame& error) {
  REQUIRE(error.header.kind == FrameKind::error);
  return parse_json(error.payload.substr(sizeof(wire::ErrorBody)));
}

/// A node with one WebSocket whose opening handshake is complete.
struct Connected : HttpFixture {
  Connected() { REQUIRE(socket.unwrap(exchange(client, socket.wrap(""))).empty()); }
  std::vector<ReadFrame> talk(const std::string& bytes) { return frames_of(socket.unwrap(exchange(client, bytes))); }

  io::ConnectionId client = network.connect(1);
  WebSocketClient socket;
};

TEST_CASE("the boundaries of WebSocket messages, of their fragments and of socket reads mean nothing") {
  if (lacks_websocket()) return;
  const std::string stream = json_hello() + rank_frame(1) + rank_frame(2);
  for (std::size_t piece = 1; piece < 140; piece += 3) {
    CAPTURE(piece);
    Connected node;
    node.network.set_chunk_bytes(piece + 4);
    std::string bytes;
    for (std::size_t at = 0; at < stream.size(); at += 2 * piece) {
      const std::string message = stream.substr(at, 2 * piece);
      bytes += websocket_frame(Opcode::binary, message.substr(0, message.size() / 2), /*is_final=*/false);
      bytes += websocket_frame(Opcode::ping, std::to_string(at));
      bytes += websocket_frame(Opcode::continuation, message.substr(message.size() / 2));
    }
    const auto frames = node.talk(bytes);
    REQUIRE(frames.size() == 3);
    CHECK(frames[2].payload == R"({"type":"lockstep.drawing.Rank","body":{"score":2}})");
    CHECK(node.socket.pongs.size() == (stream.size() + 2 * piece - 1) / (2 * piece));
    CHECK(node.socket.pongs[0] == "0");
  }
}

TEST_CASE("large output is split into WebSocket messages of 64 KiB") {
  if (lacks_websocket()) return;
  Connected node;
  REQUIRE(node.talk(node.socket.wrap(json_hello())).size() == 1);
  std::string queries;
  for (std::uint64_t number = 1; number <= 200; ++number)
    queries +=
        json_frame(FrameKind::query, number, "/v1/Canvas/1/Search\n{\"text\":\"" + std::string(1500, 'x') + "\"}");
  CHECK(node.talk(node.socket.wrap(queries)).size() == 200);
  CHECK(node.socket.largest_message_bytes == 64U << 10U);
}

TEST_CASE("a WebSocket ends with a close frame that gives the reason") {
  if (lacks_websocket()) return;
  std::string pings;
  for (int i = 0; i != 100; ++i) pings += websocket_frame(Opcode::ping, "");
  const std::string invalid_native_frame = websocket_frame(Opcode::binary, std::string(32, 'x'));
  const std::pair<std::string, int> cases[] = {
      {websocket_frame(Opcode::close, "\x03\xe9"), 1001},
      {websocket_frame(Opcode::text, json_hello()), 1003},
      {websocket_frame(Opcode::continuation, json_hello()), 1002},
      {std::string("\x82\x01x"), 1002},  // It is not masked.
      {pings, 1008},
      {websocket_frame(Opcode::ping, std::string(126, 'x')), 1002},
      {websocket_frame(Opcode::ping, "", /*is_final=*/false), 1002},
      {websocket_frame(Opcode::close, "x"), 1002},
      {invalid_native_frame, 1002},
  };
  for (const auto& [input, status] : cases) {
    CAPTURE(status);
    Connected node;
    CHECK(node.talk(input).size() == (input == invalid_native_frame ? 1 : 0));
    CHECK(node.socket.close_status == status);
    CHECK(node.network.open_count() == 0);
    CHECK(node.sequencer.last_seq() == 0);
  }
}

TEST_CASE("a framing error closes a WebSocket whose earlier input has to wait") {
  if (lacks_websocket()) return;
  Connected node;
  node.talk(node.socket.wrap(json_hello() + rank_frame(1)) + websocket_frame(Opcode::continuation, ""));
  CHECK(node.socket.close_status == 1002);
  CHECK(node.network.open_count() == 0);
}

TEST_CASE("a goodbye that arrives together with the close frame ends the session") {
  if (lacks_websocket()) return;
  for (const bool has_request : {false, true}) {
    Connected node;
    node.talk(node.socket.wrap(json_hello()));
    REQUIRE(node.routes.size() == 1);
    const std::string request = has_request ? rank_frame(1) : "";
    node.talk(node.socket.wrap(request + frame({.kind = FrameKind::goodbye}, "")) + websocket_frame(Opcode::close, ""));
    CHECK(node.routes.empty());
    CHECK(node.socket.close_status);
  }
}

TEST_CASE("a WebSocket without a hello is closed at the frame timeout, whatever pings it sends") {
  if (lacks_websocket()) return;
  Connected node;
  for (int second = 0; second != 31 && node.network.is_open(node.client); ++second) {
    node.steady_ns += 1'000'000'000;
    node.talk(websocket_frame(Opcode::ping, ""));
  }
  CHECK(node.socket.pongs.size() >= 29);
  CHECK(node.socket.close_status == 1008);
  CHECK(node.network.open_count() == 0);
}

TEST_CASE("the opening handshake is checked like any other HTTP request") {
  if (lacks_websocket()) return;
  HttpFixture node;
  const auto changed = [](const std::string& from, const std::string& to) {
    std::string request = websocket_request();
    return request.replace(request.find(from), from.size(), to);
  };
  CHECK(node.ask(websocket_request("Origin: https://shop.example\r\n")).starts_with("HTTP/1.1 101"));
  CHECK(node.ask(websocket_request("Origin: https://evil.example\r\n")).starts_with("HTTP/1.1 403"));
  CHECK(node.ask(changed("localhost", "evil.example")).starts_with("HTTP/1.1 403"));
  CHECK(node.ask(changed("Version: 13", "Version: 8")).contains("Sec-WebSocket-Version: 13\r\n"));
  CHECK(node.ask(changed("ZQ==", "")).starts_with("HTTP/1.1 400"));
  CHECK(node.ask(changed("GET", "POST")).starts_with("HTTP/1.1 426"));
  CHECK(node.ask(http_request("GET /v1/session")).contains("a proxy must"));
  node.ask(websocket_request() + websocket_frame(Opcode::binary, json_hello()));
  CHECK(node.sequencer.last_seq() == 0);
}

TEST_CASE("JSON frames have the paths, messages and errors of HTTP, on both ports") {
  for (const std::uint32_t listener : {0U, 1U}) {
    CAPTURE(listener);
    HttpFixture node;
    const io::ConnectionId client = node.network.connect(listener);
    if (listener == 1) REQUIRE(node.exchange(client, direct_request).starts_with("HTTP/1.1 101"));
    REQUIRE(frames_of(node.exchange(client, json_hello())).size() == 1);
    std::uint64_t number = 0;
    const auto ask = [&](FrameKind kind, const std::string& text) {
      return frames_of(node.exchange(client, json_frame(kind, ++number, text))).at(0);
    };
    CHECK(ask(FrameKind::request, std::string("/v1/Canvas/1/Drawing\n") + drawing::web_drawing).payload ==
          std::string(R"({"type":"lockstep.drawing.Drawing","body":)") + drawing::web_drawing + "}");
    CHECK(ask(FrameKind::request, "/v1/Canvas/1/Search").header.kind == FrameKind::reply);

    const nlohmann::json invalid = error_json(ask(FrameKind::request, "/v1/Canvas/1/Rank\n{\"score\":[]}"));
    CHECK(invalid["status"] == 400);
    CHECK(invalid["error"]["field"] == "score");
    CHECK(error_json(ask(FrameKind::request, "/v1/Canvas/10/Rank\n{}"))["error"]["code"] == "invalid_key");
    CHECK(error_json(ask(FrameKind::request, "/v1/Canvas/1/Options\n{}"))["status"] == 404);
    CHECK(error_json(ask(FrameKind::request, "/v1/Canvas/1/streams/drawings"))["status"] == 404);
    CHECK(error_json(ask(FrameKind::request, "/openapi.json"))["status"] == 404);
    CHECK(error_json(ask(FrameKind::query, "/v1/Canvas/1/Rank\n{\"score\":1}"))["status"] == 400);
    CHECK(error_json(ask(FrameKind::subscribe, std::string(32, '\0') + "/v1/Canvas/1/Search"))["status"] == 404);
    CHECK(node.stamped() == 1);
  }
}

TEST_CASE("JSON frames that wait for capacity keep their own messages") {
  HttpFixture node;
  const io::ConnectionId clients[] = {node.network.connect(), node.network.connect()};
  for (const io::ConnectionId client : clients) node.exchange(client, json_hello());
  const auto entry = [](io::ConnectionId client, std::uint64_t number) {
    return fmt::format(R"({{"name":"{}-{}{}"}})", std::to_underlying(client), number, std::string(1000, 'x'));
  };
  for (const io::ConnectionId client : clients)
    for (std::uint64_t number = 1; number <= 100; ++number)
      node.network.client_sends(client,
                                json_frame(FrameKind::request, number, "/v1/Canvas/1/Entry\n" + entry(client, number)));
  node.poll_times(50);
  REQUIRE(node.stamped() < 200);
  for (const io::ConnectionId client : clients) {
    const auto replies = frames_of(node.exchange(client, ""));
    REQUIRE(replies.size() == 100);
    for (const ReadFrame& reply : replies) REQUIRE(reply.payload.contains(entry(client, reply.header.request)));
  }
}

TEST_CASE("a JSON frame that waits for capacity and is then limited does not run in place of the next") {
  const auto rates = std::make_shared<RateTable>(1000, std::set<Principal>());
  HttpFixture node(nullptr, 0, rates);
  const io::ConnectionId client = node.network.connect();
  node.exchange(client, json_hello(wire::capability_rate_limits));
  const auto entry = [](std::uint64_t number) {
    return fmt::format(R"({{"name":"{}{}"}})", number, std::string(1000, 'x'));
  };
  const auto entry_frame = [&](std::uint64_t number) {
    return json_frame(FrameKind::request, number, "/v1/Canvas/1/Entry\n" + entry(number));
  };
  std::uint64_t number = 0;
  while (node.stamped() == number) {
    ++number;
    node.send_and_poll(client, entry_frame(number), 2);
  }
  // Another thread of the node uses up the limit.
  const std::string host = node.network.endpoints(client).remote.host;
  const std::uint64_t source = siphash13(test_hash_secret, std::as_bytes(std::span(host)));
  rates->find(anonymous, source, 0)->messages_ns = 1'000'000'000;
  REQUIRE(std::ranges::any_of(frames_of(node.exchange(client, "")), [&](const ReadFrame& each) {
    return each.header.request == number && each.error().code == WireError::rate_limited;
  }));
  node.steady_ns += 1'000'000'000;
  SUBCASE("the next frame has a new number") {}
  SUBCASE("the next frame is a query with the same number") {
    const std::string query = json_frame(FrameKind::query, number, "/v1/Canvas/1/Search");
    CHECK(frames_of(node.exchange(client, query)).at(0).payload.contains("drawing.Search"));
  }
  CHECK(frames_of(node.exchange(client, entry_frame(number + 1))).at(0).payload.contains(entry(number + 1)));
}

TEST_CASE("a connection to the HTTP port learns the URLs of the members and of the leader") {
  Leadership leadership{.leader = 2};
  leadership.members.set({1, "db1:70", "http://db1:80"});
  leadership.members.set({2, "db2:70", "http://db2:80"});
  HttpFixture node(&leadership);
  const io::ConnectionId client = node.network.connect(1);
  node.exchange(client, direct_request);
  const auto frames = frames_of(node.exchange(client, json_hello(wire::capability_members)));
  REQUIRE(frames.size() == 2);
  CHECK(frames[0].payload == "http://db1:80\nhttp://db2:80\n");
  CHECK(error_json(frames[1])["error"]["leader"] == "http://db2:80");
}

TEST_CASE("large JSON is converted outside the turns, and each request keeps its own message") {
  PerimeterFixture::Options options;
  options.application = &application<drawing::Canvas>();
  SUBCASE("in the polls") {}
  SUBCASE("on threads") {
    options.perimeter.converts_on_threads = true;
  }
  options.perimeter.rates = std::make_shared<RateTable>(7, std::set<Principal>());  // A request must count once.
  PerimeterFixture node(options);
  node.perimeter.serve_json(std::make_unique<http::JsonPayloads>(node.perimeter.codec_context()));
  const http::HttpCodec::Options web{.browsers = {"", "db1"}};
  REQUIRE(node.perimeter.listen({}, std::make_unique<http::HttpCodec>(node.perimeter.codec_context(), web)));
  const auto entry = [](char letter) { return fmt::format(R"({{"name":"{}"}})", std::string(40'000, letter)); };
  const io::ConnectionId leaving = node.network.connect(1);
  const io::ConnectionId clients[] = {node.network.connect(0), node.network.connect(1)};
  node.send_and_poll(leaving, http_request("POST /v1/Canvas/1/Entry", entry('z')));
  CHECK(node.stamped() == 0);
  CHECK(node.network.is_paused(leaving));
  node.network.client_closes(leaving);
  node.network.client_sends(clients[0], json_hello());
  std::uint64_t number = 0;
  for (const char letter : {'a', '"', 'b'}) {
    ++number;
    node.network.client_sends(clients[0],
                              json_frame(FrameKind::request, number, "/v1/Canvas/1/Entry\n" + entry(letter)));
    node.network.client_sends(clients[1], http_request("POST /v1/Canvas/1/Entry", entry(letter)));
  }
  for (const io::ConnectionId client : clients) {
    std::string output;
    while (!output.contains(entry('b'))) {
      REQUIRE_FALSE(output.contains("rate limit"));
      node.steady_ns += 1000;
      node.execute_and_poll(1);
      output += node.network.client_reads(client);
    }
    CHECK(output.find(entry('a')) < output.find(entry('b')));
    CHECK(output.contains("is not valid JSON"));
  }
}

TEST_CASE("a large reply delays only the later replies of its own connection") {
  PerimeterFixture::Options options;
  options.application = &application<drawing::Canvas>();
  PerimeterFixture node(options);
  node.perimeter.serve_json(std::make_unique<http::JsonPayloads>(node.perimeter.codec_context()));
  const io::ConnectionId greedy = node.network.connect();
  const io::ConnectionId modest = node.network.connect();
  for (const io::ConnectionId client : {greedy, modest}) {
    node.send_and_poll(client, json_hello());
    node.execute_and_poll(3);
    REQUIRE(node.read(client).size() == 1);
  }
  for (std::uint64_t number = 1; number != 4; ++number) {
    const std::string entry = fmt::format(R"({{"name":"{}{}"}})", number, std::string(40'000, 'a'));
    node.network.client_sends(greedy, json_frame(FrameKind::request, number, "/v1/Canvas/1/Entry\n" + entry));
  }
  node.send_and_poll(greedy, rank_frame(4), 50);
  node.send_and_poll(modest, rank_frame(1), 3);
  while (node.execute() != 0) node.sequencer.do_work({.real_ns = 1'000'000});
  node.poll_times(2);
  CHECK(node.read(modest).size() == 1);
  CHECK(node.read(greedy).empty());
  CHECK(node.perimeter.metrics().memory_bytes.value() > 3 * 40'000);
  const auto finish_conversions = [&] {
    for (int i = 0; i != 10; ++i) {
      node.steady_ns += 1'000'000;
      node.poll();
    }
  };
  SUBCASE("its replies keep their order") {
    finish_conversions();
    const auto replies = node.read(greedy);
    REQUIRE(replies.size() == 4);
    for (std::size_t i = 0; i != replies.size(); ++i) CHECK(replies[i].header.request == i + 1);
  }
  SUBCASE("its replies end with the connection") {
    node.network.client_closes(greedy);
    finish_conversions();
    CHECK(node.perimeter.metrics().orphans_total.value() >= 3);
  }
  CHECK(node.perimeter.metrics().memory_bytes.value() < 1000);
}

TEST_CASE("a later hello cannot change the form of the replies") {
  HttpFixture node;
  const io::ConnectionId client = node.network.connect();
  node.exchange(client, hello_frame({}));
  CHECK(frames_of(node.exchange(client, json_hello())).at(0).error().code == WireError::malformed);
}

TEST_CASE("a limited HTTP request is not journaled, and says nothing about an earlier attempt with its key") {
  HttpFixture node(nullptr, 0, std::make_shared<RateTable>(1, std::set<Principal>()));
  const auto post = [&](const std::string& path, const std::string& headers = "") {
    return node.ask(http_request("POST /v1/Canvas/1/" + path, R"({"score":1})", headers));
  };
  CHECK(post("Rank", "Idempotency-Key: a\r\n").starts_with("HTTP/1.1 200"));
  node.steady_ns += 250'000'000;
  const std::string retry = post("Rank", "Idempotency-Key: a\r\n");
  CHECK(retry.starts_with("HTTP/1.1 429"));
  CHECK(retry.contains("Retry-After: 1\r\n"));
  CHECK(retry.contains(R"("executed":"unknown","retry_after_ms":750)"));
  CHECK(post("Rank").contains(R"("executed":"no")"));
  CHECK(node.ask(http_request("GET /v1/Canvas/1/streams/drawings")).starts_with("HTTP/1.1 429"));
  CHECK(node.ask(http_request("GET /v1")).starts_with("HTTP/1.1 200"));
  CHECK(node.sequencer.last_seq() == 1);
  node.steady_ns += 750'000'000;
  CHECK(post("Rank").starts_with("HTTP/1.1 200"));
}

/// A node with one connection that may send idempotency keys, and has no session.
struct Keyed : HttpFixture {
  explicit Keyed(Leadership* leadership = nullptr) : HttpFixture(leadership) {
    exchange(client, hello_frame({.capabilities = wire::capability_json | wire::capability_idempotency_keys}));
  }
  static std::string rank(std::uint64_t number, const std::string& key, int score) {
    return keyed_frame(number, key, "/v1/Canvas/1/Rank\n{\"score\":" + std::to_string(score) + "}");
  }

  io::ConnectionId client = network.connect();
};

TEST_CASE_FIXTURE(Keyed, "requests with a key are pipelined, but another message with the same key waits") {
  send_and_poll(client, rank(1, "a", 5) + rank(2, "b", 6) + rank(3, "a", 5) + rank(4, "a", 7), 10);
  CHECK(sequencer.last_seq() == 3);
  std::string answered;
  for (const ReadFrame& reply : frames_of(exchange(client, "")))
    answered += fmt::format("{}:{} ", reply.header.request, json_text(parse_json(reply.payload)["body"]["score"]));
  CHECK(answered == "1:5 2:6 3:5 4:7 ");
}

TEST_CASE_FIXTURE(Keyed, "a key that is empty, exceeds its frame or lacks the capability is malformed") {
  const wire::FrameHeader header{.kind = FrameKind::request, .flags = wire::flag_idempotency_key, .request = 1};
  std::string input = rank(1, "a", 5);
  SUBCASE("no payload") {
    input = frame(header, "");
  }
  SUBCASE("empty") {
    input = rank(1, "", 5);
  }
  SUBCASE("too long") {
    input = frame(header, "\3ab");
  }
  SUBCASE("no capability") {
    client = network.connect();
    exchange(client, hello_frame({.capabilities = wire::capability_json}));
  }
  CHECK(frames_of(exchange(client, input)).at(0).error().code == WireError::malformed);
  CHECK(sequencer.last_seq() == 0);
}

TEST_CASE_FIXTURE(Keyed, "a native request does not run if its key may have expired while it waited") {
  send_and_poll(client, rank(1, "a", 5) + rank(2, "a", 6), 10);
  steady_ns += 2'000'000'000;
  const ReadFrame last = frames_of(exchange(client, "")).at(1);
  CHECK(last.header.request == 0);
  CHECK(last.error().code == WireError::overload);
  CHECK(sequencer.last_seq() == 1);
}

TEST_CASE("a follower names the request with a key that it rejects, and reads no further") {
  Leadership leadership{.leader = 2};
  Keyed node(&leadership);
  const auto frames = frames_of(node.exchange(node.client, Keyed::rank(4, "a", 5) + Keyed::rank(5, "b", 5)));
  REQUIRE(frames.size() == 1);
  CHECK(frames[0].header.request == 4);
  CHECK(frames[0].error().code == WireError::not_leader);
  CHECK_FALSE(node.network.is_open(node.client));
}

TEST_CASE("randomly edited WebSocket input gets well-formed frames") {
  if (lacks_websocket()) return;
  HttpFixture node;
  for (unsigned seed = 0; seed < 1000; ++seed) {
    CAPTURE(seed);
    std::mt19937 random(seed);
    std::string input(4 + random() % 9, '\0');
    for (char& c : input) c = static_cast<char>(random());
    node.attack_websocket(input);
  }
  CHECK(node.stamped() > 300);
}

}  // namespace lockstep::http_session_test
