// SPDX-License-Identifier: Apache-2.0
#include "lockstep/client.hpp"

#include <arpa/inet.h>
#include <doctest/doctest.h>
#include <netinet/in.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#include <memory>
#include <string>
#include <thread>
#include <vector>

#include "base/testing/results.hpp"
#include "runtime/testing/served_fixture.hpp"

namespace lockstep::client_test {

using namespace lockstep::testing;
using Kind = ClientError::Kind;

Client connected(const ServedFixture& node, std::chrono::milliseconds request_timeout = std::chrono::seconds(20)) {
  return must(Client::connect({.port = node.port(), .request_timeout = request_timeout}));
}

struct Connected {
  ServedFixture node;
  Client client = connected(node);
};

struct WithFollower {
  Leadership follows;
  Leadership leads{.sequencing = true};
  ServedFixture follower{{.leadership = &follows}};
};

/// A loopback listener that never calls accept().
struct UnresponsiveListener {
  UnresponsiveListener() : descriptor(::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0)) {
    sockaddr_in address{};
    address.sin_family = AF_INET;
    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    REQUIRE(::bind(descriptor, reinterpret_cast<const sockaddr*>(&address), sizeof address) == 0);
    REQUIRE(::listen(descriptor, 1) == 0);
    socklen_t size = sizeof address;
    ::getsockname(descriptor, reinterpret_cast<sockaddr*>(&address), &size);
    port = ntohs(address.sin_port);
  }
  ~UnresponsiveListener() { ::close(descriptor); }
  int descriptor;
  std::uint16_t port = 0;
};

TEST_CASE("a request returns a typed reply") {
  for (const io::Backend backend : {io::Backend::epoll, io::Backend::automatic}) {
    ServedFixture node({}, backend);
    Client client = connected(node);
    const auto reply = must(client.request<Deposit>(ref<Teller>(7), std::uint64_t{7}, std::int64_t{250}));
    REQUIRE(reply.as<Deposit>() != nullptr);
    CHECK(reply.as<Deposit>()->amount() == 250);
    CHECK(reply.as<Withdraw>() == nullptr);
    CHECK(client.node().session != 0);
    CHECK(client.in_flight() == 0);
  }
}

TEST_CASE("a child process cannot use or disturb the client of its parent") {
  ServedFixture node;
  auto client = std::make_optional(connected(node));
  const auto deposit = [&] { return client->request<Deposit>(ref<Teller>(7), std::uint64_t{7}, std::int64_t{1}); };
  REQUIRE(deposit());
  const pid_t child = ::fork();
  if (child == 0) {
    const auto reply = deposit();
    client.reset();
    ::_exit(!reply && reply.error().kind == Kind::misuse ? 0 : 1);
  }
  int status = -1;
  REQUIRE(::waitpid(child, &status, 0) == child);
  CHECK(status == 0);
  CHECK(deposit());
}

TEST_CASE_FIXTURE(Connected, "request() can send a FlatBuffers struct and a read-only query") {
  const auto bumped = must(client.request<Bump>(ref<Teller>(1), std::int64_t{-3}));
  CHECK(bumped.as<Bump>()->amount() == -3);
  const auto asked = must(client.request<GetBalance>(ref<Teller>(1), std::uint64_t{44}));
  CHECK(asked.as<GetBalance>()->account() == 44);
}

TEST_CASE_FIXTURE(Connected, "pipelined requests can be collected in any order") {
  std::vector<std::uint64_t> numbers;
  for (std::int64_t i = 0; i != 20'000; ++i) {
    const auto number = must(client.send<Deposit>(ref<Teller>(1), std::uint64_t{1}, i));
    numbers.push_back(number);
  }
  for (std::size_t i = numbers.size(); i-- != 10'000;) {
    const auto reply = must(client.collect(numbers[i]));
    CHECK(reply.as<Deposit>()->amount() == static_cast<std::int64_t>(i));
  }
  std::size_t rest = 0;
  for (; client.in_flight() != 0; ++rest) REQUIRE(client.collect_any().has_value());
  CHECK(rest == 10'000);
}

TEST_CASE_FIXTURE(Connected, "a rejected request returns its error code and keeps the connection open") {
  const auto number = must(client.send_encoded(wire::FrameKind::request, ref<Teller>(1).address(), 12345, {}));
  const auto rejected = must_fail(client.collect(number));
  CHECK(rejected.kind == Kind::rejected);
  CHECK(rejected.code == wire::WireError::unknown_type);
  CHECK(rejected.message.find("does not accept this message") != std::string::npos);
  CHECK(client.request<Deposit>(ref<Teller>(1), std::uint64_t{1}, std::int64_t{1}).has_value());
}

TEST_CASE("a client rejects a node that runs an earlier release than it needs") {
  ServedFixture node;
  CHECK(must(Client::connect({.port = node.port(), .min_release = 1})).node().release == 1);
  const ClientError error = must_fail(Client::connect({.port = node.port(), .min_release = 2}));
  CHECK(error.message.contains("the node runs release 1, but this client needs release 2"));
}

TEST_CASE_FIXTURE(Connected, "a message over the payload limit is not sent") {
  const std::vector<std::byte> large(client.node().max_payload_bytes + 1);
  const auto sent =
      must_fail(client.send_encoded(wire::FrameKind::request, ref<Teller>(1).address(), message_id<Deposit>, large));
  CHECK(sent.kind == Kind::misuse);
  CHECK(client.in_flight() == 0);
}

TEST_CASE_FIXTURE(Connected, "a message that cannot be encoded is not sent, and the next one is") {
  const std::string memo(client.node().max_payload_bytes, 'x');
  const auto large = must_fail(client.send<Order>(ref<Teller>(1), {.memo = memo}));
  CHECK(large.kind == Kind::misuse);
  CHECK(large.message.contains("exceeds the node's payload limit"));
  CHECK(client.in_flight() == 0);
  CHECK(must(client.request<Order>(ref<Teller>(1), {.id = 7})).as<Order>()->id() == 7);
}

TEST_CASE_FIXTURE(Connected, "a client that is assigned another takes over its requests") {
  {
    Client other = connected(node);
    must(other.send<Bump>(ref<Teller>(1), std::int64_t{7}));
    client = std::move(other);
  }
  CHECK(must(client.collect_any()).as<Bump>()->amount() == 7);
}

TEST_CASE("a subscription that no node accepts in time is removed") {
  ServedFixture node;
  Client client = connected(node, std::chrono::milliseconds(50));
  node.set_silent(true);
  CHECK(must_fail(client.watch<GetBalance>(ref<Teller>(1), std::uint64_t{44})).kind == Kind::closed);
  CHECK(must_fail(client.next_item(std::chrono::milliseconds(0))).kind == Kind::misuse);
}

TEST_CASE_FIXTURE(Connected, "unsubscribe() ends a watch and discards its unread items") {
  const std::uint64_t watch = must(client.watch<GetBalance>(ref<Teller>(1), std::uint64_t{44}));
  client.unsubscribe(watch);
  CHECK(must_fail(client.next_item(std::chrono::milliseconds(0))).kind == Kind::misuse);
}

TEST_CASE_FIXTURE(Connected, "collect() fails for a request that was never sent") {
  CHECK(client.collect(99).error().kind == Kind::misuse);
  CHECK(client.collect_any().error().kind == Kind::misuse);
}

TEST_CASE("a request times out without affecting later requests") {
  ServedFixture node;
  Client client = connected(node, std::chrono::milliseconds(50));
  node.set_silent(true);
  CHECK(must_fail(client.request<Bump>(ref<Teller>(1), std::int64_t{1})).kind == Kind::timeout);
  node.set_silent(false);
  Client patient = connected(node);
  CHECK(patient.request<Bump>(ref<Teller>(1), std::int64_t{2}).has_value());
}

TEST_CASE("after the node stops, a request that was never sent fails with Kind::unreachable") {
  ServedFixture node;
  Client client = connected(node, std::chrono::milliseconds(300));
  node.stop();
  ClientError error;
  for (;;) {
    const auto reply = client.request<Bump>(ref<Teller>(1), std::int64_t{1});
    if (reply) continue;
    error = reply.error();
    break;
  }
  CHECK((error.kind == Kind::closed || error.kind == Kind::unreachable));
  CHECK(client.request<Bump>(ref<Teller>(1), std::int64_t{1}).error().kind == Kind::unreachable);
}

TEST_CASE("send() queues requests while the node is unreachable") {
  auto node = std::make_unique<ServedFixture>();
  Client client = connected(*node, std::chrono::milliseconds(100));
  node.reset();
  std::size_t queued = 0;
  for (std::int64_t i = 0; i != 2000; ++i)  // Exceeds the automatic flush threshold.
    if (client.send<GetBalance>(ref<Teller>(1), std::uint64_t{44})) ++queued;
  CHECK(queued == 2000);
  CHECK(client.in_flight() == queued);
}

TEST_CASE("the reply can still be collected after collect() times out") {
  ServedFixture node;
  Client client = connected(node, std::chrono::milliseconds(50));
  node.set_silent(true);
  const auto number = must(client.send<Bump>(ref<Teller>(1), std::int64_t{7}));
  CHECK(client.collect(number).error().kind == Kind::timeout);
  CHECK(client.in_flight() == 1);
  node.set_silent(false);
  auto reply = client.collect(number);
  for (int i = 0; i < 100 && !reply; ++i) reply = client.collect(number);
  REQUIRE(reply.has_value());
  CHECK(reply->as<Bump>()->amount() == 7);
}

TEST_CASE("if the node loses the session, pending requests report an unknown outcome and a new session opens") {
  auto node = std::make_unique<ServedFixture>();
  const std::uint16_t port = node->port();
  Client client = connected(*node);
  REQUIRE(client.request<Bump>(ref<Teller>(1), std::int64_t{1}).has_value());
  node->set_silent(true);
  const auto open = must(client.send<Bump>(ref<Teller>(1), std::int64_t{2}));
  REQUIRE(client.flush().has_value());
  node.reset();
  node = std::make_unique<ServedFixture>(NodeFixture::Options{}, io::Backend::epoll, port);
  CHECK(client.collect(open).error().kind == Kind::unknown);
  const auto next = must(client.request<Bump>(ref<Teller>(1), std::int64_t{3}));
  CHECK(next.as<Bump>()->amount() == 3);
}

TEST_CASE("queries neither need a session nor keep one alive") {
  NodeFixture::Options options;
  options.perimeter.codec.session_expiry_ms = 100;
  ServedFixture node(options);
  Client client = connected(node);
  REQUIRE(client.request<Bump>(ref<Teller>(1), std::int64_t{1}).has_value());
  const std::uint64_t first = client.node().session;
  CHECK(first != 0);
  for (int i = 0; i < 4; ++i) {
    std::this_thread::sleep_for(std::chrono::milliseconds(20));
    CHECK(client.request<GetBalance>(ref<Teller>(1), std::uint64_t{7}).has_value());
  }
  CHECK(client.node().session == 0);
  CHECK(node.connections() == 2);
  CHECK(client.request<Bump>(ref<Teller>(1), std::int64_t{1}).has_value());
  CHECK(client.node().session > first);
}

TEST_CASE("a closed port and a handshake timeout both report unreachable") {
  const std::uint16_t free_port = UnresponsiveListener().port;
  constexpr std::chrono::milliseconds timeout(50);
  const auto closed_port =
      must_fail(Client::connect({.port = free_port, .connect_timeout = timeout, .request_timeout = timeout}));
  CHECK(closed_port.kind == Kind::unreachable);
  CHECK(closed_port.message.find(std::to_string(free_port)) != std::string::npos);

  const UnresponsiveListener silent;
  const auto timed_out =
      must_fail(Client::connect({.port = silent.port, .connect_timeout = timeout, .request_timeout = timeout}));
  CHECK(timed_out.kind == Kind::unreachable);
}

TEST_CASE_FIXTURE(WithFollower, "the client finds the leader and fails over when it stops") {
  auto leader = std::make_unique<ServedFixture>(NodeFixture::Options{.leadership = &leads});
  ServedFixture next({.leadership = &leads});
  auto client = must(Client::connect({.port = follower.port(),
                                      .others = {{.port = leader->port()}, {.port = next.port()}},
                                      .request_timeout = std::chrono::seconds(20)}));
  const auto reply = must(client.request<Deposit>(ref<Teller>(7), std::uint64_t{7}, std::int64_t{250}));
  CHECK(reply.as<Deposit>()->amount() == 250);
  const std::uint64_t first_session = client.node().session;
  CHECK(first_session != 0);
  leader.reset();
  // These nodes share no state, so the next node does not know the session.
  const auto again = client.request<Deposit>(ref<Teller>(7), std::uint64_t{7}, std::int64_t{1});
  CHECK((again.has_value() || again.error().kind == Kind::unknown));
  CHECK(client.request<Deposit>(ref<Teller>(7), std::uint64_t{7}, std::int64_t{1}).has_value());
}

TEST_CASE_FIXTURE(WithFollower, "linearizable queries go to the leader and stale queries stay on the follower") {
  ServedFixture leader({.leadership = &leads});
  auto client = must(Client::connect({.port = follower.port(), .others = {{.port = leader.port()}}}));
  for (std::uint64_t account = 1; account <= 3; ++account) {
    const auto reply = must(client.query_stale<GetBalance>(ref<Teller>(1), account));
    CHECK(reply.as<GetBalance>()->account() == account);
  }
  CHECK(leader.connections() == 0);
  for (std::uint64_t account = 1; account <= 3; ++account) {
    const auto reply = must(client.request<GetBalance>(ref<Teller>(1), account));
    CHECK(reply.as<GetBalance>()->account() == account);
  }
  CHECK(leader.connections() == 1);
  CHECK(follower.connections() == 1);
}

TEST_CASE("a query retries with backoff until a leader is elected") {
  Leadership one;
  Leadership other;
  ServedFixture first({.leadership = &one});
  ServedFixture second({.leadership = &other});
  auto client = must(Client::connect(
      {.port = first.port(), .others = {{.port = second.port()}}, .request_timeout = std::chrono::milliseconds(200)}));
  const auto number = must(client.send<GetBalance>(ref<Teller>(1), std::uint64_t{44}));
  const auto early = must_fail(client.collect(number));
  CHECK((early.kind == Kind::closed || early.kind == Kind::timeout));
  CHECK(first.connections() + second.connections() < 100);
  other.sequencing = true;
  auto reply = client.collect(number);
  for (int i = 0; i < 100 && !reply; ++i) reply = client.collect(number);
  CHECK(reply.has_value());
}

TEST_CASE("the client fails over from an unresponsive node") {
  ServedFixture hung;
  ServedFixture node;
  auto client = must(Client::connect({.port = hung.port(),
                                      .others = {{.port = node.port()}},
                                      .request_timeout = std::chrono::seconds(20),
                                      .silence_timeout = std::chrono::milliseconds(100)}));
  hung.set_silent(true);
  const auto reply = must(client.request<GetBalance>(ref<Teller>(1), std::uint64_t{44}));
  CHECK(reply.as<GetBalance>()->account() == 44);
}

TEST_CASE("a long pause between send() and collect() does not make the client switch nodes") {
  ServedFixture node;
  ServedFixture other;
  auto client = must(Client::connect({.port = node.port(),
                                      .others = {{.port = other.port()}},
                                      .request_timeout = std::chrono::seconds(20),
                                      .silence_timeout = std::chrono::seconds(1)}));
  const auto number = must(client.send<GetBalance>(ref<Teller>(1), std::uint64_t{44}));
  std::this_thread::sleep_for(std::chrono::milliseconds(1100));
  CHECK(client.collect(number).has_value());
  CHECK(other.connections() == 0);
}

TEST_CASE("a request times out if all nodes hang and completes when one recovers") {
  ServedFixture first;
  ServedFixture second;
  auto client = must(Client::connect({.port = first.port(),
                                      .others = {{.port = second.port()}},
                                      .request_timeout = std::chrono::milliseconds(300),
                                      .silence_timeout = std::chrono::milliseconds(50)}));
  first.set_silent(true);
  second.set_silent(true);
  const auto number = must(client.send<GetBalance>(ref<Teller>(1), std::uint64_t{44}));
  const auto late = must_fail(client.collect(number));
  CHECK((late.kind == Kind::timeout || late.kind == Kind::closed));
  first.set_silent(false);
  auto reply = client.collect(number);
  for (int i = 0; i < 100 && !reply; ++i) reply = client.collect(number);
  CHECK(reply.has_value());
}

TEST_CASE_FIXTURE(WithFollower, "reconnecting tolerates a slow handshake from the leader") {
  auto leader = std::make_unique<ServedFixture>(NodeFixture::Options{.leadership = &leads});
  const std::uint16_t port = leader->port();
  auto client = must(Client::connect({.port = port,
                                      .others = {{.port = follower.port()}},
                                      .connect_timeout = std::chrono::milliseconds(100),
                                      .request_timeout = std::chrono::seconds(20)}));
  leader.reset();
  leader = std::make_unique<ServedFixture>(NodeFixture::Options{.leadership = &leads}, io::Backend::epoll, port);
  leader->set_pause(std::chrono::milliseconds(200));
  const auto reply = must(client.request<Bump>(ref<Teller>(1), std::int64_t{7}));
  CHECK(reply.as<Bump>()->amount() == 7);
}

TEST_CASE("an unresponsive node does not consume the whole connect timeout") {
  const UnresponsiveListener unresponsive;
  ServedFixture node;
  const auto client = Client::connect({.port = unresponsive.port,
                                       .others = {{.port = node.port()}},
                                       .connect_timeout = std::chrono::milliseconds(600)});
  CHECK(client.has_value());
}

}  // namespace lockstep::client_test
