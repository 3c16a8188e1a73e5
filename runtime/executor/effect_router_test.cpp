// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/effect_router.hpp"

#include <doctest/doctest.h>

#include <vector>

#include "runtime/executor/executor.hpp"
#include "runtime/testing/drifting_replica.hpp"
#include "runtime/testing/replier.hpp"

namespace lockstep::effect_router_test {

using namespace testing;
using Frame = DriftingReplica::Frame;

constexpr Limits limits{.shards = 4,
                        .max_rounds = 2,
                        .message_bytes = 256,
                        .handler_effects = 4,
                        .handler_write_bytes = 65'536,
                        .idempotency_window_ms = 1};

/// A batch delivers two messages of a chain.
struct Chains : ReplierJournal<Forwarder> {
  Chains() : ReplierJournal(limits) {}

  /// Appends ten empty batches, and runs the journal with each number of executors and with restores. Returns the
  /// frames that answer requests.
  std::vector<Frame> run() {
    for (int i = 0; i < 10; ++i) seal();
    DriftingReplica one(application<Forwarder>(), journal(), {});
    one.run();
    for (const std::uint32_t executors : {2U, 3U, 4U}) {
      CAPTURE(executors);
      DriftingReplica several(application<Forwarder>(), journal(), {.executors = executors});
      several.run();
      CHECK(several.first_difference_from(one) == 0);
      CHECK(several.frames() == one.frames());
    }
    check_restores(application<Forwarder>(), journal(), one);
    std::vector<Frame> frames = one.frames();
    std::erase_if(frames, [](const Frame& frame) { return frame.outcome == Outcome::session; });
    return frames;
  }
};

/// Sets a timer that starts a chain of messages, and a later one that it cancels.
struct Canceller {
  static constexpr auto name = "canceller";
  using Accepts = lockstep::Accepts<Pass>;
  using Sends = lockstep::Sends<Pass>;

  std::uint64_t handled = 0;

  void on(const Pass& m, Context& cx) {
    ++handled;
    if (cx.sender().type == 0) {
      cx.after<Pass>(Duration(10), 9U, 0U, 0U);
      cx.cancel(cx.after<Pass>(Duration(20), 0U, 0U, 0U));
    } else if (m.hops() != 0) {
      cx.send<Pass>(ref<Canceller>(cx.self().key), m.hops() - 1, 0U, 0U);
    }
  }
};

TEST_CASE(
    "a cancelled timer of a paused shard does not lengthen the round, which a restored replica could not repeat") {
  Limits pausing = limits;
  pausing.shard_send_bytes = 1;
  pausing.checkpoint_interval = 1;
  ReplierJournal<Canceller> load(pausing);
  load.add({.request = 1});
  load.seal();
  load.advance(100);
  for (int i = 0; i < 8; ++i) load.seal();
  DriftingReplica one(application<Canceller>(), load.journal(), {});
  one.run();
  check_restores(application<Canceller>(), load.journal(), one);
}

TEST_CASE("a long chain of messages does not delay the empty replies of other requests") {
  for (const int kind : {0, 1, 2}) {
    CAPTURE(kind);
    Chains load;
    const Requester requester = kind == 0   ? Requester::of_session(load.open_session())
                                : kind == 1 ? Requester::of_key(0)
                                            : Requester::of_connection(Chains::default_route);
    REQUIRE(requester.is_connection() == (kind == 2));
    load.add({.requester = requester, .request = 100, .ack_distance = 100, .hops = 17});
    // Request N has its last message delivered in batch N.
    for (std::uint32_t request = 1; request <= 6; ++request)
      load.add({.requester = requester,
                .request = request,
                .ack_distance = request,
                .actor = request,
                .hops = 2 * request - 1});
    const std::vector<Frame> frames = load.run();
    REQUIRE(frames.size() == 7);
    for (const Frame& frame : frames) {
      CHECK(frame.outcome == Outcome::no_reply);
      CHECK(frame.batch == (frame.request == 100 ? 9 : frame.request));
    }
  }
}

TEST_CASE("a request that is running in a snapshot gets its empty reply when its own messages end") {
  for (const bool has_key : {false, true}) {
    CAPTURE(has_key);
    Chains load;
    const Requester requester = has_key ? Requester::of_key(0) : Requester::of_session(load.open_session());
    load.add({.requester = requester, .request = 1, .ack_distance = 1, .actor = 1, .hops = 17});
    for (int attempt = 0; attempt < 2; ++attempt) {
      load.add({.requester = requester, .request = 2, .ack_distance = 2, .actor = 2, .hops = 5});
      load.seal();
    }
    load.seal();
    DriftingReplica original(application<Forwarder>(), load.journal(), {.executors = 2});
    original.run_until(2);
    DriftingReplica restored(application<Forwarder>(), load.journal(), {.executors = 3});
    restored.restore(original);
    restored.run();
    REQUIRE(restored.frames().size() == 1);
    CHECK(restored.frames()[0].batch == 3);
    CHECK(restored.frames()[0].request == 2);
    CHECK(restored.frames()[0].outcome == Outcome::no_reply);
  }
}

TEST_CASE("requests that have the same number but go to different shards get their empty replies independently") {
  for (const bool has_key : {false, true}) {
    CAPTURE(has_key);
    Chains load;
    const Requester requester = has_key ? Requester::of_key(0) : Requester::of_session(load.open_session());
    load.add({.requester = requester, .request = 1, .actor = load.actor_in(0), .hops = 9});
    load.add({.requester = requester, .request = 1, .actor = load.actor_in(1), .hops = 1});
    const std::vector<Frame> frames = load.run();
    REQUIRE(frames.size() == 2);
    CHECK(frames[0].batch == 1);
    CHECK(frames[1].batch == 5);
  }
}

TEST_CASE("a key that is reused in the batch in which its overdue request ends gets one empty reply") {
  Chains load;
  load.add({.request = 1, .actor = load.actor_in(1), .reply_bytes = 1, .hops = 1});
  load.seal();
  // The reply reaches its shard at the start of batch 2, before the second request. By then the key has expired.
  load.advance(2'000'000);
  load.add({.request = 1, .actor = load.actor_in(1), .hops = 7});
  const std::vector<Frame> frames = load.run();
  REQUIRE(frames.size() == 2);
  CHECK(frames[0].batch == 2);
  CHECK(frames[0].outcome == Outcome::reply);
  CHECK(frames[1].outcome == Outcome::no_reply);
}

TEST_CASE("a member builds frames only for its own connections, and its hashes do not depend on that") {
  Chains load;
  for (const std::uint64_t incarnation : {1U, 2U, 64U + 1U, 64U + 3U}) {
    const RouteId route = route_id(incarnation, 0, 7);
    const std::uint64_t session = load.open_session(route);
    for (int attempt = 0; attempt < 2; ++attempt) {
      for (const Requester sender :
           {Requester::of_session(session), Requester::of_key(4 * incarnation), Requester::of_connection(route)}) {
        for (std::uint32_t i = 0; i < 4; ++i) load.add({sender, 1 + i, 4, i, i / 2 * 10, i % 2, 0, anonymous, route});
      }
      load.seal();
    }
    load.close_session(session);
    load.seal();
  }
  DriftingReplica all(application<Forwarder>(), load.journal(), {});
  all.run();
  for (const std::uint64_t node : {1U, 2U, 3U, 4U}) {
    CAPTURE(node);
    DriftingReplica member(application<Forwarder>(), load.journal(),
                           {.executors = 2, .own_routes = RouteFilter::of_member(node)});
    member.run();
    std::vector<Frame> expected = all.frames();
    std::erase_if(expected, [&](const Frame& frame) { return (std::to_underlying(frame.route) >> 40U) % 64 != node; });
    CHECK(expected.empty() == (node == 4));
    CHECK(member.frames() == expected);
    CHECK(member.first_difference_from(all) == 0);
  }
}

TEST_CASE("replies wait for the other executors, unless they overflow the ring, which releases the batch") {
  for (const std::uint64_t requests : {3U, 100U}) {
    CAPTURE(requests);
    ReplierJournal<Replier> load({.shards = 2, .message_bytes = 256});
    for (std::uint64_t i = 0; i < requests; ++i) load.add({.request = i, .actor = load.actor_in(0), .reply_bytes = 8});
    load.seal();
    const MemoryJournal& journal = load.journal();
    const std::uint64_t last = journal.batch(journal.size() - 1).header->index;

    BatchPool pool({.buffers = 2, .max_batch_bytes = 16'384, .executors = 2});
    ReleaseGate gate(pool);
    SharedReplyStore reply_store(2, 4);
    ByteRing ring(2048);
    const Placement placement(2);
    Executor executor({.application = &application<Replier>(),
                       .genesis = journal.genesis(),
                       .placement = &placement,
                       .reply_store = &reply_store,
                       .replies = {&ring},
                       .gate = &gate});
    std::uint64_t received = 0;
    const auto receive = [&] {
      executor.router().release_replies();
      for (; !ring.peek().empty(); ring.release()) ++received;
    };
    for (std::size_t i = 0; i < journal.size(); ++i) {
      pool.add_committed(journal.batch(i));
      while (!executor.step(journal.batch(i))) receive();
      pool.publish_executed(0, journal.batch(i).header->index);
    }
    receive();
    const bool overflows = requests == 100;
    CHECK(received == (overflows ? requests : 0));
    CHECK((gate.release(0) == last) == overflows);
    pool.publish_executed(1, last);
    receive();
    CHECK(received == requests);
  }
}

}  // namespace lockstep::effect_router_test
