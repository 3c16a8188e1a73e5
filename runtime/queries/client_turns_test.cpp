// SPDX-License-Identifier: Apache-2.0
#include "runtime/queries/client_turns.hpp"

#include <doctest/doctest.h>

#include <algorithm>
#include <cstdint>
#include <string>
#include <vector>

#include "lockstep/actor.hpp"
#include "lockstep/application.hpp"
#include "runtime/apply/execution.hpp"
#include "test_kit/memory_journal.hpp"
#include "test_messages_generated.h"

namespace lockstep::client_turns_test {

using namespace testing;

ManualClock query_clock{0};

/// Each query takes 2 ms.
template <class Reader>
struct Report {
  static constexpr auto name = "report";
  static constexpr bool queries_initial_state = true;
  using Accepts = lockstep::Accepts<Bump, Look>;

  std::uint64_t bumps = 0;

  void on(const Bump&, Context&) { ++bumps; }
  void on(const Look&, Reader& q) const {
    query_clock.advance(2'000'000);
    q.template reply<Done>(0U, 0U, bumps);
  }
};

/// One executor, with the rings of two client I/O threads.
class Node {
 public:
  explicit Node(const Application& application)
      : genesis_({}, application.digest(), 1),
        journal_(genesis_, application.schema_id(), 0),
        execution_(application, genesis_,
                   {.perimeters = 2, .buffers = 8, .sparse_buffers = true, .read_slice = {.clock = &query_clock}}) {
    journal_.seal(0);
    execution_.pool().add_committed(journal_.batch(0));
    poll();
  }

  /// The request's number is 1000 times `client`, plus `number`.
  void ask(Principal client, std::uint64_t number, std::uint8_t thread, bool is_live) {
    QueryFrame query{.route = route_id(0, thread, 1),
                     .request = 1000 * client + number,
                     .actor_type = name_id("report"),
                     .message_type = message_id<Look>,
                     .principal = client};
    std::vector<std::byte> payload;
    if (is_live) {
      const StreamRead read{.principal = client, .stream = message_id<Look>, .is_query = true, .client = client};
      payload.append_range(std::as_bytes(std::span(&read, 1)));
      query.message_type = stream_read_type;
      query.principal = anonymous;
    }
    payload.append_range(builder_.encode<Look>(0U));

    ByteRing& ring = execution_.queries(0, thread);
    query.write(ring.claim(sizeof query + payload.size()).data(), {}, payload);
    ring.publish();
  }

  void poll() {
    execution_.agent(0).do_work({.steady_ns = query_clock.steady_ns()});
    for (const std::uint32_t thread : {0U, 1U}) {
      ByteRing& ring = execution_.replies(0, thread);
      for (auto frame = ring.peek(); !frame.empty(); ring.release(), frame = ring.peek())
        answered.push_back(frame_at<ReplyFrame>(frame).request);
      ring.flush();
    }
  }
  [[nodiscard]] bool may_have_work() { return execution_.agent(0).may_have_work(); }

  std::vector<std::uint64_t> answered;

 private:
  Genesis genesis_;
  MemoryJournal journal_;
  MessageBuilder builder_{4096};
  Execution execution_;
};

void check_turns(const Application& application, bool is_live) {
  for (const std::uint8_t thread : {std::uint8_t{0}, std::uint8_t{1}}) {
    Node node(application);
    for (std::uint64_t number = 0; number != 100; ++number) node.ask(1, number, 0, is_live);
    node.poll();
    CHECK(node.answered.size() == 1);  // Batches can run between two slow reads.

    node.ask(2, 0, thread, is_live);
    for (int polls = 0; polls != 1000 && node.may_have_work(); ++polls) node.poll();
    REQUIRE(node.answered.size() == 101);
    CHECK(std::ranges::find(node.answered, 2000U) - node.answered.begin() <= 2);

    std::erase(node.answered, 2000U);
    CHECK(std::ranges::is_sorted(node.answered));
  }
}

TEST_CASE("a principal's slow queries delay those of another by one") {
  check_turns(application<Report<Query>>(), /*is_live=*/false);
}

TEST_CASE("a principal's slow global queries delay those of another by one") {
  check_turns(application<Report<GlobalQuery>>(), /*is_live=*/false);
}

TEST_CASE("a principal's slow live queries delay those of another by one") {
  check_turns(application<Report<Query>>(), /*is_live=*/true);
}

TEST_CASE("clients take turns in a ClientQueue, and the items of each stay in order") {
  ClientQueue<char> queue;
  for (int round = 0; round != 2; ++round) {
    for (const char item : std::string("abcd")) queue.push(item, 1);
    for (const char item : std::string("XY")) queue.push(item, 2);

    std::string order;
    for (; !queue.empty(); queue.pop()) order += queue.front();
    CHECK(order == "aXbYcd");
  }
}

}  // namespace lockstep::client_turns_test
