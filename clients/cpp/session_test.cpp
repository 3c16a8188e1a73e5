// SPDX-License-Identifier: Apache-2.0
#include "clients/cpp/session.hpp"

#include <doctest/doctest.h>

#include <cstring>
#include <set>
#include <string>
#include <vector>

namespace lockstep::client::session_test {

using namespace std::chrono_literals;
using wire::FrameKind;
using wire::WireError;
using State = Session::State;

/// Drives a Session by hand and fakes the replies of a three-node cluster.
struct Fixture {
  ConnectAttempt attempt() { return session.next_attempt(now, now + 10s).value(); }
  ConnectAttempt dial() {
    const ConnectAttempt planned = attempt();
    session.on_connected();
    token = session.output().substr(sizeof(wire::FrameHeader) + sizeof hello);
    std::memcpy(&hello, session.output().data() + sizeof(wire::FrameHeader), sizeof hello);
    REQUIRE(written() == "hello ");
    return planned;
  }
  void open() {
    session.prepare_request(now);
    dial();
    accept(7);
  }
  std::uint64_t send(const std::string& payload, FrameKind kind = FrameKind::request) {
    return session.send({.kind = kind}, std::as_bytes(std::span(payload)));
  }
  /// Consumes the output and describes each message as "number-ack_distance:payload ".
  std::string written() {
    std::string text;
    while (!session.output().empty()) {
      wire::FrameHeader header;
      std::memcpy(&header, session.output().data(), sizeof header);
      if (header.request == 0)
        text += header.kind == FrameKind::hello ? "hello " : "goodbye ";
      else
        text += std::to_string(header.request) + '-' + std::to_string(header.ack_distance) + ':' +
                std::string(session.output().substr(sizeof header, header.length)) + ' ';
      session.on_written(sizeof header + header.length, now);
    }
    return text;
  }
  /// Delivers a frame one byte at a time.
  std::vector<Response> receive(FrameKind kind, std::uint64_t request, const auto& body) {
    std::string bytes;
    append_frame(bytes, {.kind = kind, .request = request}, std::as_bytes(std::span(&body, 1)));
    std::vector<Response> responses;
    for (const char byte : bytes) {
      session.input_space()[0] = static_cast<std::byte>(byte);
      session.on_read(1, now);
      while (const auto response = session.next_response()) responses.push_back(*response);
    }
    return responses;
  }
  void accept(std::uint64_t id) {
    receive(
        FrameKind::hello_ok, 0,
        wire::HelloOk{
            .session = id, .session_secret = 99, .max_payload_bytes = 8, .reply_window = 4, .session_expiry_ms = 1000});
  }
  Response reply(std::uint64_t request) { return receive(FrameKind::reply, request, 0).at(0); }
  std::vector<Response> reject(WireError code) { return receive(FrameKind::error, 0, wire::ErrorBody{code}); }
  std::vector<Response> limit(std::uint64_t request, std::uint32_t wait_ms) {
    return receive(FrameKind::error, request, wire::ErrorBody{WireError::rate_limited, wait_ms});
  }
  void reconnect() {
    session.on_disconnected("reset");
    dial();
    accept(7);
  }

  Session session{{.nodes = 3, .connect_timeout = 300ms, .silence_timeout = 1s}};
  Instant now;
  wire::Hello hello;
  std::string token;
};

TEST_CASE_FIXTURE(Fixture, "opening a session for the first request does not resend a pending query") {
  dial();
  CHECK(hello.capabilities == wire::capability_queries);
  send("q", FrameKind::query);
  SUBCASE("the request is made during the handshake") {
    session.prepare_request(now);
    accept(0);
  }
  SUBCASE("the request is made after the handshake") {
    accept(0);
    session.prepare_request(now);
  }
  CHECK(written() == "1-0:q hello ");
  CHECK_FALSE(session.can_request());
  accept(7);
  CHECK(session.can_request());
  CHECK(written() == "");
}

TEST_CASE_FIXTURE(Fixture, "the limit on requests in flight counts from the oldest pending request, ignoring queries") {
  open();
  send("q", FrameKind::query);
  for (const char* payload : {"a", "b", "c", "d"}) send(payload);
  CHECK(written() == "1-0:q 2-0:a 3-1:b 4-2:c 5-3:d ");
  CHECK(reply(3).was_pending);
  CHECK_FALSE(reply(3).was_pending);
  CHECK_FALSE(session.can_request());
  session.abandon(2);
  CHECK(session.can_request());
}

TEST_CASE_FIXTURE(Fixture, "requests beyond the reply window wait, and survive the expiry of the session") {
  open();
  for (const char* payload : {"a", "b", "c", "d", "e", "f"}) send(payload);
  CHECK(written() == "1-0:a 2-1:b 3-2:c 4-3:d ");
  reply(1);
  CHECK(written() == "5-3:e ");
  CHECK(reject(WireError::no_session).size() == 4);
  dial();
  accept(8);
  CHECK(written() == "6-0:f ");
}

TEST_CASE_FIXTURE(Fixture, "a resent request that a new release rejects has an unknown outcome") {
  const auto outcome = [&](std::uint64_t request) {
    return receive(FrameKind::error, request, wire::ErrorBody{WireError::unknown_type}).at(0).to_error().kind;
  };
  open();
  const std::uint64_t resent = send("a");
  const std::uint64_t query = send("q", FrameKind::query);
  session.on_disconnected("upgrade");
  dial();
  receive(FrameKind::hello_ok, 0,
          wire::HelloOk{.session = 7, .schema_id = 2, .max_payload_bytes = 8, .reply_window = 4});
  CHECK(outcome(resent) == ClientError::Kind::unknown);
  CHECK(outcome(query) == ClientError::Kind::rejected);
  CHECK(outcome(send("b")) == ClientError::Kind::rejected);
}

TEST_CASE_FIXTURE(Fixture, "a reconnect resumes the session and resends unanswered requests from their first byte") {
  open();
  for (std::uint64_t number = 1; number <= 50; ++number) {
    send(std::to_string(number));
    if (number > 3) reply(number - 3);
  }
  reply(49);
  session.on_written(5, now);
  session.on_disconnected("reset");
  CHECK(dial().node == 0);
  CHECK(hello.resume_session == 7);
  CHECK(hello.resume_secret == 99);
  accept(7);
  CHECK(written() == "48-0:48 50-2:50 ");
}

TEST_CASE_FIXTURE(Fixture, "session expiry fails pending requests, ignores their late replies and resends queries") {
  open();
  send("a");
  send("q", FrameKind::query);
  const auto responses = reject(WireError::no_session);
  REQUIRE(responses.size() == 1);
  CHECK(responses[0].to_error().kind == ClientError::Kind::unknown);
  CHECK_FALSE(reply(1).was_pending);
  dial();
  CHECK(hello.resume_session == 0);
  accept(8);
  CHECK(written() == "2-0:q ");
}

TEST_CASE_FIXTURE(Fixture, "the first connection tries each node within the connect timeout, and then starts over") {
  for (std::size_t node = 0; node < 3; ++node) {
    const ConnectAttempt planned = dial();
    now += 100ms;
    CHECK(planned.node == node);
    CHECK((planned.handshake_by == now));
    session.on_disconnected("timed out");
  }
  const ConnectAttempt again = attempt();
  CHECK(again.node == 0);
  CHECK((again.start_at > now));
}

TEST_CASE_FIXTURE(Fixture, "the reconnect backoff grows with the length of the outage") {
  open();
  session.on_disconnected("reset");
  const auto pause_at = [&](Instant::duration outage) {
    now = Instant(outage);
    const ConnectAttempt first = dial();
    reject(WireError::overload);
    for (int i = 0; i < 2; ++i) {
      CHECK((dial().start_at == now));
      reject(WireError::not_leader);
    }
    return (first.start_at - now) / 1ms;
  };
  CHECK(pause_at(0ms) == 0);
  CHECK(pause_at(1ms) == 5);
  CHECK(pause_at(800ms) == 100);
  CHECK(pause_at(60s) == 250);
  CHECK_FALSE(session.next_attempt(now, now + 250ms).has_value());
}

TEST_CASE("pauses stay short during a failover, and then grow to seconds unless a session would expire") {
  for (const auto& [expiry, longest] : {std::pair(60s, 5s), std::pair(6s, 1s)}) {
    std::set<Instant> ends;
    for (std::uint32_t seed = 1; seed <= 8; ++seed) {
      CAPTURE(seed);
      LeaderSearch search({.jitter_seed = seed});
      search.keep_session(expiry);
      Instant now;
      for (int outage = 0; outage != 2; ++outage) {
        search.on_handshake();
        for (const Instant since = now; now < since + 60s;) {
          const Instant next = search.next(now, Instant::max()).value().start_at;
          CHECK(next <= now + (now < since + 10s ? 250ms : longest));
          if (now > since + 20s) CHECK(next >= now + std::chrono::milliseconds(longest) / 2);
          now = next;
        }
      }
      ends.insert(now);
      CHECK(search.next(now + 5s, Instant::max()).value().start_at <= now + 5s + 250ms);
    }
    CHECK(ends.size() == 8);
  }
}

TEST_CASE("a rejection by a node that knows no leader says what to check") {
  Response response{.error = {WireError::not_leader}, .text = "this node is not the leader"};
  CHECK(response.to_error().message.contains("majority of the voters"));
  response.text = "two members have halted";
  CHECK(response.to_error().message == response.text);
}

TEST_CASE_FIXTURE(Fixture, "a client leaves a halted node after its stale queries, and the request has not run") {
  session.prepare_request(now);
  dial();
  accept(0);
  const std::uint64_t request = send("a");
  const std::uint64_t stale = session.send({.kind = FrameKind::query, .flags = wire::flag_stale}, {});
  CHECK(written() == "1-0:a 2-0: ");

  CHECK(receive(FrameKind::error, request, wire::ErrorBody{WireError::halted}).empty());
  send("q", FrameKind::query);
  CHECK(written() == "");
  CHECK(reply(stale).was_pending);
  CHECK_FALSE(session.is_connected());
  CHECK_FALSE(session.may_have_run(request));

  CHECK(dial().node == 1);
  accept(7);
  CHECK(written() == "1-0:a 3-0:q ");
  CHECK(session.may_have_run(request));
}

TEST_CASE_FIXTURE(Fixture, "only a request that cannot have run continues in a new session") {
  session.add_capabilities(wire::capability_rate_limits);
  open();
  const std::uint64_t resent = send("a");
  reconnect();
  const std::uint64_t fresh = send("b");
  for (const std::uint64_t number : {resent, fresh})
    CHECK(receive(FrameKind::error, number, wire::ErrorBody{WireError::overload}).empty());

  const auto expired = reject(WireError::no_session);
  REQUIRE(expired.size() == 1);
  CHECK(expired[0].request == resent);
  dial();
  accept(8);
  CHECK(written() == "2-0:b ");
}

TEST_CASE_FIXTURE(Fixture, "a query tries the next node on not_leader and backs off after trying all nodes") {
  send("q", FrameKind::query);
  for (std::size_t node = 0; node < 3; ++node) {
    CHECK(dial().node == node);
    accept(0);
    CHECK(written() == "1-0:q ");
    reject(WireError::not_leader);
  }
  CHECK((attempt().start_at == now + 5ms));
}

TEST_CASE_FIXTURE(Fixture, "a client pauses before it returns to a node that had no room for its request") {
  open();
  send("a");
  written();
  reject(WireError::overload);
  const ConnectAttempt next = attempt();
  CHECK(next.node == 0);
  CHECK((next.start_at == now + 5ms));
}

TEST_CASE_FIXTURE(Fixture, "the failover timeout starts when the first unanswered request is sent") {
  open();
  for (int i = 0; i < 2; ++i) {
    send("a");
    now += 400ms;
    written();
    CHECK((session.silence_deadline() == Instant(1400ms)));
  }
  session.fail_over("timed out");
  CHECK(attempt().node == 1);
}

TEST_CASE_FIXTURE(Fixture, "requests with a short timeout do not keep the client on a silent node") {
  open();
  for (; now != Instant(900ms); now += 300ms) {
    const std::uint64_t request = send("a");
    written();
    CHECK((session.silence_deadline() == Instant(1s)));
    session.abandon(request);
  }
}

TEST_CASE_FIXTURE(Fixture, "a session is idle after half the expiry time with nothing pending") {
  open();
  send("a");
  CHECK_FALSE(session.is_idle(now + 500ms));
  reply(1);
  CHECK_FALSE(session.is_idle(now + 499ms));
  CHECK(session.is_idle(now + 500ms));
  session.close();
  CHECK(written() == "1-0:a goodbye ");
}

TEST_CASE_FIXTURE(Fixture, "heartbeats keep a session, and one without a reply makes the client reconnect") {
  session.set_expiry_ms(900);
  session.prepare_request(now);
  dial();
  CHECK(hello.session_expiry_ms == 900);
  const wire::HelloOk accepted{.capabilities = wire::capability_heartbeats, .session = 7, .session_expiry_ms = 900};
  for (int beat = 0; beat < 3; ++beat) {
    receive(FrameKind::hello_ok, 0, accepted);
    CHECK_FALSE(session.is_idle(now + 1h));
    session.prepare_request(now + 200ms);  // The request may never reach the journal.
    CHECK(session.heartbeat_deadline() == now + 300ms);
    session.send_heartbeat(now += 300ms);
    CHECK(written() == "hello ");
  }
  session.send_heartbeat(now += 300ms);
  dial();
  CHECK(hello.resume_session == 7);
}

TEST_CASE_FIXTURE(Fixture, "a node of 0.2.0 gets no heartbeats") {
  session.set_expiry_ms(900);
  open();
  CHECK(session.heartbeat_deadline() == Instant::max());
}

TEST_CASE_FIXTURE(Fixture, "protocol errors are not retried") {
  dial();
  SUBCASE("no common version") {
    reject(WireError::version);
  }
  SUBCASE("wrong magic") {
    receive(FrameKind::hello_ok, 0, wire::HelloOk{.magic = 1});
  }
  SUBCASE("truncated error frame") {
    receive(FrameKind::error, 0, 'x');
  }
  CHECK(session.state() == State::failed);
  CHECK_FALSE(session.next_attempt(now, Instant::max()).has_value());
}

TEST_CASE("an unanswered query does not retain the payloads of later requests") {
  client::PendingRequests pending;
  const auto add = [&](wire::FrameKind kind, std::string_view text) {
    return pending.add({.kind = kind}, std::as_bytes(std::span(text)));
  };
  const std::uint64_t first = add(wire::FrameKind::request, "first");
  const std::uint64_t query = add(wire::FrameKind::query, "query");
  REQUIRE(pending.erase(first));
  for (int i = 0; i != 100; ++i) REQUIRE(pending.erase(add(wire::FrameKind::request, "later")));
  CHECK(pending.stored_bytes() <= 20);
  std::string resent;
  pending.append_to(resent, query);
  CHECK(resent.ends_with("query"));
}

TEST_CASE_FIXTURE(
    Fixture, "a session is confirmed from the sending of a heartbeat, and a frozen node takes little of its time") {
  session.set_expiry_ms(900);
  session.prepare_request(now);
  dial();
  const wire::HelloOk accepted{.capabilities = wire::capability_heartbeats, .session = 7, .session_expiry_ms = 900};
  receive(FrameKind::hello_ok, 0, accepted);
  session.send_heartbeat(now += 300ms);
  CHECK(session.confirmed_until() == Instant(900ms));
  now += 200ms;
  receive(FrameKind::hello_ok, 0, accepted);
  CHECK(session.confirmed_until() == Instant(1200ms));
  for (int i = 0; i != 30; ++i) {
    session.fail_over("timed out");
    const ConnectAttempt planned = dial();
    CHECK(planned.handshake_by <= now + 450ms);
    now = planned.handshake_by;
  }
  CHECK(session.confirmed_until() == Instant(1200ms));
}

TEST_CASE_FIXTURE(Fixture, "a client skips a node of another cluster, and keeps its session and its requests") {
  session.prepare_request(now);
  dial();
  const wire::HelloOk own{.session = 7, .max_payload_bytes = 8, .cluster_tag = 5};
  receive(FrameKind::hello_ok, 0, own);
  send("a");
  session.fail_over("timed out");
  dial();
  CHECK(hello.cluster_tag == 5);
  CHECK(reject(WireError::wrong_cluster).empty());
  dial();
  accept(8);  // A node of 0.3.0 ignores the tag.
  CHECK_FALSE(session.is_connected());
  dial();
  CHECK(hello.resume_session == 7);
  receive(FrameKind::hello_ok, 0, own);
  CHECK(written() == "1-0:a ");
}

TEST_CASE_FIXTURE(Fixture, "a limited first attempt is rejected, with the time to wait") {
  open();
  send("a");
  reconnect();
  const ClientError error = limit(send("b"), 40).at(0).to_error();
  CHECK(error.kind == ClientError::Kind::rejected);
  CHECK(error.retry_after.count() == 40);
  CHECK(session.pending().numbers() == std::vector<std::uint64_t>{1});
  CHECK(session.resend_deadline() == Instant::max());
}

TEST_CASE_FIXTURE(Fixture, "a limited request of an earlier connection is resent after the wait, before new requests") {
  open();
  send("a");
  send("b");
  send("q", FrameKind::query);
  reconnect();
  CHECK(written() == "1-0:a 2-1:b 3-0:q ");
  CHECK(limit(3, 3000).size() == 1);
  CHECK(limit(2, 3000).empty());
  CHECK(limit(1, 3000).empty());
  CHECK(session.is_held(send("c")));
  CHECK(written() == "");
  CHECK(session.resend_deadline() == now + 3s);
  CHECK(session.silence_deadline() == now + 4s);
  SUBCASE("on the same connection") {
    session.resend_limited(now += 3s);
    CHECK(written() == "1-0:a 2-1:b 4-3:c ");
    CHECK(limit(1, 10).empty());
    CHECK(session.resend_deadline() == now + 10ms);
  }
  SUBCASE("unless it was abandoned") {
    session.abandon(1);
    session.resend_limited(now += 3s);
    CHECK(written() == "2-0:b 4-2:c ");
  }
  SUBCASE("once, if the connection is lost meanwhile") {
    reconnect();
    CHECK(written() == "1-0:a 2-1:b 4-3:c ");
    CHECK(session.resend_deadline() == Instant::max());
  }
}

TEST_CASE_FIXTURE(Fixture, "many limited requests are resent in groups, the oldest first") {
  const wire::HelloOk accepted{.session = 7, .max_payload_bytes = 8, .reply_window = 64};
  session.prepare_request(now);
  dial();
  receive(FrameKind::hello_ok, 0, accepted);
  for (int i = 0; i != limited_frames_per_wait + 1; ++i) send("a");
  session.on_disconnected("reset");
  dial();
  receive(FrameKind::hello_ok, 0, accepted);
  written();
  for (const std::uint64_t number : session.pending().numbers()) limit(number, 10);
  session.resend_limited(now += 10ms);
  CHECK(written().ends_with(" 32-31:a "));
  CHECK(session.resend_deadline() == now + 10ms);
  session.resend_limited(now += 10ms);
  CHECK(written() == "33-32:a ");
}

TEST_CASE_FIXTURE(Fixture, "a limited hello is repeated on the same node after the wait") {
  session.prepare_request(now);
  dial();
  limit(0, 700);
  CHECK_FALSE(session.next_attempt(now, now + 700ms).has_value());
  const ConnectAttempt next = attempt();
  CHECK(next.node == 0);
  CHECK(next.start_at == now + 700ms);
  CHECK(next.handshake_by > next.start_at);
}

TEST_CASE_FIXTURE(Fixture, "a connection keeps its token, and the next one resumes the session with the new token") {
  session.set_token("old");
  dial();
  accept(0);
  session.set_token("new");
  session.prepare_request(now);
  CHECK(session.output().ends_with("old"));
  accept(7);
  send("a");
  CHECK(reject(WireError::token_expired).empty());
  CHECK_FALSE(session.needs_token());
  CHECK(dial().node == 0);
  CHECK(token == "new");
  CHECK(hello.resume_session == 7);
  accept(7);
  CHECK(written() == "1-0:a ");
}

TEST_CASE_FIXTURE(Fixture, "an expired token is not presented again") {
  session.set_token("old");
  open();
  reject(WireError::token_expired);
  session.set_token("old");
  CHECK(session.needs_token());
  CHECK_FALSE(session.next_attempt(now, Instant::max()).has_value());
  CHECK(session.state() == State::failed);
  CHECK(session.error().code == WireError::token_expired);
}

TEST_CASE_FIXTURE(Fixture, "a session outlives a revoked token only if the node accepts the next one") {
  session.set_token("old");
  open();
  send("a");
  CHECK(reject(WireError::unauthenticated).empty());
  REQUIRE(session.needs_token());
  SUBCASE("the next token is valid") {
    session.set_token("new");
    dial();
    CHECK(token == "new");
    CHECK(hello.resume_session == 7);
    accept(7);
    CHECK(written() == "1-0:a ");
  }
  SUBCASE("it is invalid") {
    session.set_token("new");
    dial();
    reject(WireError::unauthenticated);
    CHECK(session.state() == State::failed);
  }
  SUBCASE("there is none") {
    CHECK_FALSE(session.next_attempt(now, Instant::max()).has_value());
    CHECK(session.state() == State::failed);
    CHECK(session.error().code == WireError::unauthenticated);
  }
}

TEST_CASE_FIXTURE(Fixture, "a session that has moved to an abandoned connection is resumed") {
  open();
  send("a");
  CHECK(reject(WireError::session_moved).empty());
  REQUIRE(session.state() == State::disconnected);
  CHECK(dial().node == 0);
  CHECK(hello.resume_session == 7);
  accept(7);
  CHECK(written() == "1-0:a ");
}

TEST_CASE_FIXTURE(Fixture, "a JSON client sends only to a node that accepts JSON, which allows larger payloads") {
  session.add_capabilities(wire::capability_json);
  send(std::string(4112, 'q'), FrameKind::query);
  send(std::string(4113, 'q'), FrameKind::query);
  dial();
  accept(0);
  CHECK(session.error().message.contains("does not accept JSON"));
  dial();
  const auto dropped =
      receive(FrameKind::hello_ok, 0, wire::HelloOk{.capabilities = wire::capability_json, .max_payload_bytes = 8});
  CHECK(dropped.at(0).request == 2);
  CHECK(written().starts_with("1-0:q"));
}

TEST_CASE_FIXTURE(Fixture, "a resent request whose session has ended has an unknown outcome") {
  const auto outcome = [&](std::uint64_t request) {
    return receive(FrameKind::error, request, wire::ErrorBody{WireError::no_session}).at(0).to_error().kind;
  };
  open();
  const std::uint64_t resent = send("a");
  reconnect();
  CHECK(outcome(resent) == ClientError::Kind::unknown);
  CHECK(outcome(send("b")) == ClientError::Kind::rejected);
}

TEST_CASE("a request whose reply has no JSON form has executed") {
  const Response response{.error = {WireError::too_large}, .text = R"({"error":{"message":"a","executed":"yes"}})"};
  CHECK(response.to_error().kind == ClientError::Kind::reply_lost);
}

TEST_CASE("the message of a JSON error is its text for people") {
  const Response response{.error = {WireError::verification_failed},
                          .text = R"({"status":400,"error":{"message":"no \"a\\\" here","executed":"no"}})"};
  CHECK(response.to_error().message == R"(no "a\" here)");
}

}  // namespace lockstep::client::session_test
