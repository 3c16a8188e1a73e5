// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/poll_budget.hpp"

#include <doctest/doctest.h>

#include <random>

#include "runtime/testing/perimeter_fixture.hpp"

namespace lockstep::poll_budget_test {

using namespace lockstep::testing;
using wire::FrameKind;
using wire::WireError;

/// Returns queries of 32 bytes that the node rejects.
std::string invalid_frames(std::size_t count) {
  std::string bytes;
  for (std::uint64_t number = 1; number <= count; ++number)
    bytes += frame({.kind = FrameKind::query, .request = number}, "");
  return bytes;
}

struct SlowNode {
  PerimeterFixture::Options options() {
    PerimeterFixture::Options made;
    made.perimeter.budget.clock = &clock;
    return made;
  }
  [[nodiscard]] std::uint64_t errors() const {
    return node.perimeter.metrics().errors_total[std::to_underlying(WireError::unknown_type)].value();
  }
  /// Polls only for as long as the node's thread would not sleep.
  void run_until_asleep() {
    while (node.poll() + node.execute() != 0 || node.network.may_have_events() || node.replies.has_frames()) continue;
  }

  SlowHostClock clock;
  PerimeterFixture node{options()};
};

TEST_CASE("clients take turns, however many connections they have and however many addresses strangers have") {
  struct Entry {
    TurnLink<Entry> turn;
  };
  TurnQueue<Entry, &Entry::turn> queue;
  std::vector<Entry> many(100);
  Entry single;
  bool is_single_authenticated = false;
  SUBCASE("one client") {
    for (Entry& each : many) queue.push(each, {1});
  }
  SUBCASE("strangers") {
    for (std::size_t i = 0; i != many.size(); ++i) queue.push(many[i], {i});
    is_single_authenticated = true;
  }
  CHECK(&queue.next() == many.data());
  queue.push(single, {2, is_single_authenticated});
  for (std::size_t i = 1; i != 150; ++i) {
    queue.change_client();
    REQUIRE(&queue.next() == &single);
    queue.change_client();
    REQUIRE(&queue.next() == &many[i % many.size()]);
  }
  for (Entry& each : many) queue.remove(each);
  CHECK(&queue.next() == &single);
  queue.remove(single);
  CHECK(queue.empty());
}

TEST_CASE_FIXTURE(SlowNode, "rejected frames use the budget, and another connection waits for one turn of each") {
  const auto modest = node.connect_client();
  const io::ConnectionId floods[] = {node.connect_client(), node.connect_client(), node.connect_client()};
  for (const auto each : floods) node.network.client_sends(each, invalid_frames(4096));
  node.poll();
  CHECK(errors() == 256);
  node.send_and_poll(modest, deposit_frame(1), 5);
  CHECK(node.stamped() == 1);
  CHECK(errors() <= 6 * 256);
  run_until_asleep();
  CHECK(errors() == 3 * 4096);
}

TEST_CASE("every request is answered once and in order, wherever the budget ends") {
  for (unsigned seed = 0; seed != 20; ++seed) {
    CAPTURE(seed);
    std::mt19937 random(seed);
    SlowNode slow;
    std::map<io::ConnectionId, std::size_t> counts;
    for (int i = 0; i != 4; ++i) counts[slow.node.connect_client()] = 1 + random() % 1500;
    slow.node.network.set_chunk_bytes(500 + random() % 40'000);
    for (const auto& [client, count] : counts) slow.node.network.client_sends(client, deposit_frames(count));
    slow.run_until_asleep();
    for (const auto& [client, count] : counts) {
      const auto replies = slow.node.read(client);
      REQUIRE(replies.size() == count);
      for (std::size_t i = 0; i != count; ++i) REQUIRE(replies[i].header.request == i + 1);
    }
    CHECK(slow.node.perimeter.metrics().memory_bytes.value() < 1000);
  }
}

TEST_CASE_FIXTURE(SlowNode, "a goodbye still gets its turn after the client has closed its socket") {
  const io::ConnectionId floods[] = {node.connect_client(), node.connect_client(), node.connect_client()};
  const auto leaving = node.connect_client();
  for (const auto each : floods) node.network.client_sends(each, invalid_frames(2048));
  node.send_and_poll(leaving, frame({.kind = FrameKind::goodbye}, ""));
  node.network.client_closes(leaving);
  node.poll();
  const auto successor = node.network.connect();  // It gets the same slot of the network.
  run_until_asleep();
  CHECK(node.routes.size() == 3);
  node.network.client_sends(successor, hello_frame());
  run_until_asleep();
  CHECK(node.read(successor).size() == 1);
  CHECK(node.perimeter.metrics().connections.value() == 4);
}

TEST_CASE_FIXTURE(ConnectedClient, "only a connection that sends much useless input and nothing else is closed") {
  fixture.network.set_chunk_bytes(8192);
  const std::string useless = invalid_frames(5000);
  fixture.send_and_poll(client, useless + deposit_frame(1) + useless, 50);
  fixture.execute_and_poll(2);
  fixture.steady_ns += 11'000'000'000;
  fixture.send_and_poll(client, useless, 30);
  REQUIRE(fixture.network.is_open(client));
  fixture.send_and_poll(client, useless, 30);
  CHECK_FALSE(fixture.network.is_open(client));
  CHECK(fixture.perimeter.metrics().useless_total.value() == 1);
}

}  // namespace lockstep::poll_budget_test
