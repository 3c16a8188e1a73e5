// SPDX-License-Identifier: Apache-2.0
#include "clients/cpp/core.hpp"

#include <doctest/doctest.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <sys/socket.h>

#include <cstring>
#include <deque>
#include <string>
#include <vector>

namespace lockstep::client::core_test {

using namespace std::chrono_literals;
using wire::FrameKind;
using wire::WireError;
using ItemKind = SubscriptionItem::Kind;

std::string bytes_of(const auto& object) {
  return {reinterpret_cast<const char*>(&object), sizeof object};
}

struct Received {
  wire::FrameHeader header;
  std::string payload;

  template <class T>
  [[nodiscard]] T as() const {
    T object;
    REQUIRE(payload.size() >= sizeof object);
    std::memcpy(&object, payload.data(), sizeof object);
    return object;
  }
};

/// Plays a node for a client whose time stands still unless the test advances it.
class ScriptedNode {
 public:
  ScriptedNode() : listener_(::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0)) {
    sockaddr_in address{.sin_family = AF_INET, .sin_port = 0, .sin_addr = {htonl(INADDR_LOOPBACK)}, .sin_zero = {}};
    socklen_t size = sizeof address;
    REQUIRE(::bind(listener_.get(), reinterpret_cast<const sockaddr*>(&address), size) == 0);
    REQUIRE(::listen(listener_.get(), 4) == 0);
    REQUIRE(::getsockname(listener_.get(), reinterpret_cast<sockaddr*>(&address), &size) == 0);
    options.port = ntohs(address.sin_port);
  }

  /// Creates the client, and accepts its connection for requests.
  wire::Hello start() {
    core.emplace(prepare_channels(options).value());
    return accept().as<wire::Hello>();
  }
  /// Accepts a connection, which the other functions then use, and answers its hello.
  Received accept(std::uint32_t capabilities = wire::capability_watches) {
    Received hello = await_hello();
    accept_hello(hello, capabilities);
    return hello;
  }
  Received await_hello() {
    run_until_readable(listener_);
    connections_.emplace_back(::accept4(listener_.get(), nullptr, nullptr, SOCK_CLOEXEC));
    const int on = 1;
    ::setsockopt(connections_.back().get(), IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    return receive();
  }
  void accept_hello(const Received& hello, std::uint32_t capabilities = 0) {
    REQUIRE(hello.header.kind == FrameKind::hello);
    const bool wants_session = (hello.as<wire::Hello>().capabilities & wire::capability_sessions) != 0;
    send({.kind = FrameKind::hello_ok}, bytes_of(wire::HelloOk{.capabilities = capabilities,
                                                               .session = wants_session ? 7U : 0U,
                                                               .max_payload_bytes = 64,
                                                               .reply_window = 4,
                                                               .session_expiry_ms = 3'600'000}));
  }
  Received receive() {
    run_until_readable(connections_.back());
    Received frame;
    REQUIRE(::recv(connections_.back().get(), &frame.header, sizeof frame.header, MSG_WAITALL) == sizeof frame.header);
    frame.payload.resize(frame.header.length);
    REQUIRE(::recv(connections_.back().get(), frame.payload.data(), frame.payload.size(), MSG_WAITALL) > 0);
    return frame;
  }
  /// Sends a frame, and lets the client read it.
  void send(const wire::FrameHeader& header, const std::string& payload) {
    std::string bytes;
    append_frame(bytes, header, std::as_bytes(std::span(payload)));
    REQUIRE(::send(connections_.back().get(), bytes.data(), bytes.size(), MSG_NOSIGNAL) == std::ssize(bytes));
    REQUIRE(is_readable(core->shared().epoll, -1));
    core->process(now);
  }
  void send_error(std::uint64_t request, WireError code, std::uint32_t detail = 0) {
    send({.kind = FrameKind::error, .request = request}, bytes_of(wire::ErrorBody{code, detail}));
  }
  void send_result(std::uint64_t batch, const std::string& result, StreamItemKind kind = StreamItemKind::event) {
    send({.kind = FrameKind::stream_item, .request = 1, .message_type = 5},
         bytes_of(wire::StreamItem{{.born = batch}, kind}) + result);
  }

  /// Sends the first request, and opens the session for it.
  void send_request() {
    REQUIRE(core->requests().send({.kind = FrameKind::request}, std::as_bytes(std::span("a", 1)), now) == 1);
    accept_hello(receive());
    REQUIRE(receive().payload == "a");
  }
  void add_watch() {
    REQUIRE(core->subscriber().add({.kind = FrameKind::watch}, std::as_bytes(std::span("q", 1)), StreamPosition{},
                                   now) == 1);
  }
  Received start_watch() {
    start();
    add_watch();
    accept();
    return receive();
  }
  /// Takes the unread items, and describes each by its message or its kind.
  std::string items() {
    std::string text;
    while (auto item = core->subscriber().next_item()) {
      const auto payload = item->message.payload();
      text += item->kind == ItemKind::start ? "start" : item->kind == ItemKind::failed ? "failed" : "";
      text.append(reinterpret_cast<const char*>(payload.data()), payload.size()).append(" ");
      error = item->error;
    }
    return text;
  }
  void advance(Instant::duration duration) {
    now += duration;
    core->process(now);
  }

  ClientOptions options;
  std::optional<Core> core;
  Instant now = Instant(1h);
  ClientError error;  ///< Of the last item.

 private:
  static bool is_readable(const Descriptor& descriptor, int timeout_ms) {
    pollfd entry{descriptor.get(), POLLIN, 0};
    return ::poll(&entry, 1, timeout_ms) == 1;
  }
  void run_until_readable(const Descriptor& descriptor) {
    for (int tries = 0; !is_readable(descriptor, 1); ++tries) {
      REQUIRE(tries != 20'000);
      core->process(now);
    }
  }

  Descriptor listener_;
  std::deque<Descriptor> connections_;
};

TEST_CASE_FIXTURE(ScriptedNode, "a watch starts with its first result, and keeps only the latest unread one") {
  options.watch_interval = 40ms;
  const Received watch = start_watch();
  CHECK(watch.as<wire::Watch>().interval_ms == 40);
  CHECK(watch.payload.substr(sizeof(wire::Watch)) == "q");
  send_result(1, "", StreamItemKind::heartbeat);
  CHECK(items() == "");
  send_result(2, "a");
  send_result(3, "b");
  CHECK(items() == "start b ");
  send_result(4, "c");
  send_result(5, "d");
  send_error(1, WireError::trapped);
  CHECK(items() == "d failed ");
  CHECK(error.kind == ClientError::Kind::trapped);
}

TEST_CASE_FIXTURE(ScriptedNode, "a watch returns credit for results that nobody has read") {
  const std::uint32_t credit_bytes = start_watch().as<wire::Watch>().credit_bytes;
  const std::size_t result_bytes = credit_bytes / 32 - sizeof(wire::StreamItem);
  for (std::uint64_t batch = 1; batch <= 16; ++batch) send_result(batch, std::string(result_bytes, 'a'));
  CHECK(receive().as<wire::Credit>().bytes == credit_bytes / 2);
}

TEST_CASE_FIXTURE(ScriptedNode, "a watch resumes from its last position, and drops an equal first result") {
  start_watch();
  send_result(2, "a");
  send_result(9, "", StreamItemKind::heartbeat);
  CHECK(items() == "start a ");
  send_error(0, WireError::stopping);
  accept();
  CHECK(receive().as<wire::Watch>().position.born == 9);
  send_result(10, "a");
  CHECK(items() == "");
  send_result(11, "b");
  CHECK(items() == "b ");
}

TEST_CASE_FIXTURE(ScriptedNode, "a refusal ends a watch, with the actor's message") {
  start_watch();
  send({.kind = FrameKind::reply, .flags = wire::flag_refused, .request = 1, .message_type = 5}, ":no");
  CHECK(items() == "start failed:no ");
  CHECK(core->subscriber().empty());
}

TEST_CASE_FIXTURE(ScriptedNode, "a watch fails on a node without live queries, and a large one is not sent") {
  start();
  const std::vector<std::byte> large(wire::max_watch_query_bytes + 1);
  CHECK_FALSE(core->subscriber().add({.kind = FrameKind::watch}, large, StreamPosition{}, now));
  add_watch();
  accept(0);
  CHECK(items() == "failed ");
  CHECK(error.code == WireError::unsupported);
}

TEST_CASE_FIXTURE(ScriptedNode, "a limited watch is sent again after the wait") {
  start_watch();
  send_error(1, WireError::rate_limited, 300);
  CHECK(items() == "");
  CHECK(core->deadline() == now + 300ms);
  advance(300ms);
  CHECK(receive().header.kind == FrameKind::watch);
}

TEST_CASE_FIXTURE(ScriptedNode, "a limited request that may have executed completes after it is resent") {
  CHECK((start().capabilities & wire::capability_rate_limits) != 0);
  send_request();
  send_error(0, WireError::stopping);
  accept();
  CHECK(receive().payload == "a");
  send_error(1, WireError::rate_limited, 300);
  CHECK(core->deadline() == now + 300ms);
  advance(300ms);
  CHECK(receive().payload == "a");
  send({.kind = FrameKind::reply, .request = 1}, "done");
  CHECK(core->requests().next_completion().value().result.has_value());
}

TEST_CASE_FIXTURE(ScriptedNode, "replies and errors have sequence numbers, which only an option asks for") {
  CHECK((start().capabilities & wire::capability_seq) == 0);
  options.seq = true;
  CHECK((start().capabilities & wire::capability_seq) != 0);
  send_request();
  SUBCASE("reply") {
    send({.kind = FrameKind::reply, .request = 1, .key = 17}, "done");
    CHECK(core->requests().next_completion().value().result.value().seq() == 17);
  }
  SUBCASE("error") {
    send({.kind = FrameKind::error, .request = 1, .key = 17}, bytes_of(wire::ErrorBody{WireError::trapped}));
    CHECK(core->requests().next_completion().value().result.error().seq == 17);
  }
}

TEST_CASE_FIXTURE(ScriptedNode, "after a constant token has expired, the outcome of a sent request is unknown") {
  options.security.token = "old";
  start();
  send_request();
  send_error(0, WireError::token_expired);
  advance(0s);
  const ClientError failure = core->requests().next_completion().value().result.error();
  CHECK(failure.kind == ClientError::Kind::unknown);
  CHECK(failure.code == WireError::token_expired);
}

TEST_CASE_FIXTURE(ScriptedNode, "a request waits for a new token until its timeout") {
  std::string token = "old";
  options.security.current_token = [&] { return token; };
  start();
  send_request();
  send_error(0, WireError::token_expired);
  advance(5s);
  CHECK(core->shared().lacks_token);
  CHECK_FALSE(core->requests().has_completion());
  SUBCASE("the token arrives") {
    token = "new";
    advance(100ms);
    const Received hello = accept();
    CHECK(hello.as<wire::Hello>().resume_session == 7);
    CHECK(hello.payload.ends_with("new"));
    CHECK(receive().payload == "a");
  }
  SUBCASE("it does not") {
    advance(5s);
    const ClientError failure = core->requests().next_completion().value().result.error();
    CHECK(failure.kind == ClientError::Kind::timeout);
    CHECK(failure.code == WireError::token_expired);
  }
}

TEST_CASE_FIXTURE(ScriptedNode, "a subscription ends if no new token arrives") {
  options.request_timeout = 1h;
  options.security.current_token = [] { return "old"; };
  start_watch();
  send_error(0, WireError::token_expired);
  advance(9s);
  CHECK(items() == "");
  advance(1s);
  CHECK(items() == "failed ");
  CHECK(error.code == WireError::token_expired);
}

TEST_CASE_FIXTURE(ScriptedNode, "a watch waits for the node to learn the key of a valid token") {
  options.request_timeout = 1h;
  options.security.current_token = [] { return "e30.eyJleHAiOjQwMDAwMDAwMDB9.x"; };  // {"exp":4000000000}
  start_watch();
  send_error(0, WireError::stopping);
  for (int i = 0; i != 8; ++i) {
    await_hello();
    send_error(0, WireError::token_expired);
    if (i != 0) CHECK(core->deadline() >= now + 50ms);
    advance(4s);
  }
  accept();
  CHECK(receive().header.kind == FrameKind::watch);
}

TEST_CASE_FIXTURE(ScriptedNode, "a cached token that was revoked during an outage is replaced") {
  std::string token = "old";
  options.security.current_token = [&] { return token; };
  start_watch();
  token = "new";
  send_error(0, WireError::stopping);
  CHECK(await_hello().payload.ends_with("old"));
  send_error(0, WireError::unauthenticated);
  CHECK(await_hello().payload.ends_with("new"));
  send_error(0, WireError::unauthenticated);
  CHECK(items() == "failed ");
}

TEST_CASE_FIXTURE(ScriptedNode, "a client whose principal is unblocked resumes with the same token") {
  options.security.current_token = [] { return "same"; };
  start();
  send_request();
  send_error(0, WireError::unauthenticated);
  await_hello();
  send_error(0, WireError::unauthenticated);
  advance(100ms);
  CHECK(accept().as<wire::Hello>().resume_session == 7);
  CHECK(receive().payload == "a");
}

TEST_CASE("a token from a function is not sent to another host without TLS") {
  CHECK(TlsContext::create({.current_token = [] { return "secret"; }}).value().exposes_token("10.0.0.1"));
}

}  // namespace lockstep::client::core_test
