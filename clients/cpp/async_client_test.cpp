// SPDX-License-Identifier: Apache-2.0
#include "lockstep/async_client.hpp"

#include <doctest/doctest.h>
#include <poll.h>

#include <future>
#include <map>
#include <memory>
#include <vector>

#include "base/testing/results.hpp"
#include "clients/cpp/channel.hpp"
#include "clients/cpp/socket.hpp"
#include "runtime/testing/served_fixture.hpp"

namespace lockstep::async_client_test {

using namespace lockstep::testing;
using namespace std::chrono_literals;
using Kind = ClientError::Kind;

void run_once(AsyncClient& client) {
  pollfd entry{client.descriptor(), POLLIN, 0};
  REQUIRE(::poll(&entry, 1, client.timeout_ms()) >= 0);
  client.process();
}

AsyncClient::Completion complete(AsyncClient& client) {
  for (;; run_once(client))
    if (auto done = client.next_completion()) return std::move(*done);
}

std::uint64_t bump(AsyncClient& client, std::int64_t amount = 1) {
  return must(client.send<Bump>(ref<Teller>(1), amount));
}

TEST_CASE_FIXTURE(ServedFixture,
                  "requests queued before connecting each complete once, and the client then needs no wakeup") {
  auto client = must(AsyncClient::create({.port = port(), .request_timeout = 1h}));
  std::map<std::uint64_t, std::int64_t> amounts;
  for (std::int64_t amount = 0; amount != 3000; ++amount) amounts[bump(client, amount)] = amount;
  client.abandon(bump(client));
  while (!amounts.empty()) {
    const auto [request, result] = complete(client);
    REQUIRE(result.value().as<Bump>()->amount() == amounts.at(request));
    amounts.erase(request);
  }
  client.process();
  CHECK(client.in_flight() == 0);
  CHECK(client.timeout_ms() == -1);
  pollfd entry{client.descriptor(), POLLIN, 0};
  CHECK(::poll(&entry, 1, 0) == 0);
}

TEST_CASE("a timeout tells whether the request was sent") {
  auto node = std::make_unique<ServedFixture>();
  const ClientOptions options{.port = node->port(), .request_timeout = 50ms};
  auto client = must(AsyncClient::create(options));
  do bump(client);
  while (!complete(client).result);
  node.reset();
  bump(client);
  CHECK(must_fail(complete(client).result).kind == Kind::timeout);
  bump(client);
  CHECK(must_fail(complete(client).result).kind == Kind::unreachable);
}

TEST_CASE_FIXTURE(ServedFixture, "a message queued before the handshake fails alone if it exceeds the node's limit") {
  auto client = must(AsyncClient::create({.port = port(), .request_timeout = 1h}));
  const std::vector<std::byte> large(4U << 20U);
  must(client.send_encoded(wire::FrameKind::request, ref<Teller>(1).address(), message_id<Bump>, large));
  bump(client);
  CHECK(must_fail(complete(client).result).kind == Kind::misuse);
  CHECK(complete(client).result.has_value());
}

TEST_CASE_FIXTURE(ServedFixture, "a rejected subscription ends with a failed item") {
  auto client = must(AsyncClient::create({.port = port()}));
  client.unsubscribe(must(client.subscribe(ref<Teller>(1), "missing")));
  const std::uint64_t id = must(client.subscribe(ref<Teller>(1), "missing"));
  std::optional<SubscriptionItem> item;
  while (!(item = client.next_item())) run_once(client);
  CHECK(item->subscription == id);
  CHECK(item->kind == SubscriptionItem::Kind::failed);
  CHECK(item->error.code == wire::WireError::unknown_stream);
}

TEST_CASE_FIXTURE(ServedFixture, "connecting does not wait for the name service, and tries each address") {
  std::promise<HostAddresses> answer;
  HostResolver resolver("example", [&](const std::string&) { return answer.get_future(); });
  const auto now = std::chrono::steady_clock::now();
  client::Connector connector(resolver, port(), now, now + 24h);
  auto outcome = connector.process(now);
  CHECK_FALSE(outcome.has_value());
  answer.set_value(std::vector<std::string>{"127.0.0.2", "127.0.0.1"});
  while (!outcome) outcome = connector.process(now);
  CHECK(outcome->has_value());
}

TEST_CASE("the node list learns each valid address once") {
  client::NodeList nodes({.port = 1}, {});
  nodes.learn("127.0.0.1:1\n\n[::1]:2\n7\n127.0.0.1:65536\n127.0.0.1:3");
  REQUIRE(nodes.size() == 2);
  CHECK(nodes[1].address == NodeAddress{"::1", 2});
}

}  // namespace lockstep::async_client_test
