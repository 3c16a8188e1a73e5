// SPDX-License-Identifier: Apache-2.0
// Tests subscriptions on a simulated cluster, through the frames of the native protocol.
#include <doctest/doctest.h>

#include "runtime/testing/perimeter_fixture.hpp"
#include "server/upgrade/upgrade_agent.hpp"
#include "test_messages_generated.h"
#include "tests/simulator/simulated_members.hpp"

namespace lockstep::stream_simulation_test {

using namespace lockstep::testing;
using enum StreamItemKind;
using wire::FrameKind;
using wire::WireError;

enum Op : std::uint32_t { publish, publish_and_throw, stop, lock };

/// An actor that publishes consecutive numbers to its `feed` stream. In release 2, the stream is larger and has a
/// different offset in the actor's state.
template <std::uint32_t Release>
struct Ticker {
  static constexpr auto name = "ticker";
  using Accepts = lockstep::Accepts<Do>;
  using Keys = lockstep::Keys<0, 9>;
  using PublicStreams = lockstep::PublicStreams<"feed">;

  Array<std::int64_t, Release> counts;
  Stream<Release * 65'536, Count> feed;
  Stream<256, Count> secret;
  std::uint64_t is_locked = 0;

  void on(const Do& m, Context& cx) {
    for (std::uint64_t i = 0; i < m.a(); ++i) cx.publish<Count>(feed, m.op() == publish ? ++counts[0] : -1);
    if (m.op() == publish_and_throw) throw std::runtime_error("failed");
    if (m.op() == stop) cx.stop();
    if (m.op() == lock) is_locked = 1;
  }
  bool may_read(std::string_view, const Query&) const { return is_locked == 0; }
};
constexpr Address ticker = ref<Ticker<1>>(1).address();
constexpr std::uint32_t ample_credit = 1U << 30U;

template <class Body>
std::string frame_of(const wire::FrameHeader& header, const Body& body) {
  return frame(header, {reinterpret_cast<const char*>(&body), sizeof body});
}

/// A stream client that checks that it receives consecutive events, unless the node has reported a gap or a reset.
class Subscriber {
 public:
  void connect(SimulatedNode& node, std::uint32_t credit_bytes = ample_credit,
               StreamStart start = StreamStart::position, std::string_view stream = "feed",
               std::uint64_t key = ticker.key) {
    network_ = &node.network(connections_++);
    id_ = network_->connect();
    send(hello_frame({}) + frame_of({.kind = FrameKind::subscribe,
                                     .request = 7,
                                     .message_type = name_id(stream),
                                     .actor_type = ticker.type,
                                     .key = key},
                                    wire::Subscribe{position, start, credit_bytes}));
  }
  void send(const std::string& bytes) { network_->client_sends(id_, bytes); }
  void set_reading(bool reading) { network_->set_reading(id_, reading); }
  void close() { network_->client_closes(id_); }

  Subscriber& read() {
    for (const auto& received : frames_of(network_->client_reads(id_))) {
      if (received.header.kind == FrameKind::error) error = received.error().code;
      if (received.header.kind != FrameKind::stream_item) continue;
      wire::StreamItem item;
      std::memcpy(&item, received.payload.data(), sizeof item);
      if (item.kind == event) {
        REQUIRE(item.position.number == position.number + 1);
        REQUIRE(received.payload.substr(sizeof item) ==
                payload_of<Count>(static_cast<std::int64_t>(item.position.number)));
      }
      position = item.position;
      ++seen[item.kind];
    }
    return *this;
  }

  StreamPosition position;
  std::map<StreamItemKind, std::uint64_t> seen;
  WireError error{};

 private:
  FakeNetwork* network_ = nullptr;
  io::ConnectionId id_{};
  std::uint32_t connections_ = 0;  // Connections made so far. Used to rotate through the node's client I/O threads.
};

class Cluster : public SimulatedMembers {
 public:
  explicit Cluster(std::uint32_t count = 3) : SimulatedMembers(application<Ticker<1>>(), count, 1, {}, 1'200'000) {
    until([&] { return all_caught_up(); });
  }

  void until(const std::function<bool()>& holds) {
    const bool held = wait([&] {
      for (std::uint32_t i = 0; i < size(); ++i)
        if (wants_reopening(i)) reopen(i);
      return holds();
    });
    REQUIRE_MESSAGE(held, describe());
  }
  void idle(std::int64_t ms) {
    until([&, end_ns = clock().steady_ns() + ms * 1'000'000] { return clock().steady_ns() >= end_ns; });
  }
  /// Runs one request on the leader.
  void run(Op op, std::uint64_t events = 0, std::size_t padding_bytes = 0) {
    until([&] { return leader().has_value(); });
    FakeNetwork& network = at(*leader()).network();
    const io::ConnectionId id = network.connect();
    const wire::FrameHeader header{.kind = FrameKind::request,
                                   .request = 1,
                                   .message_type = message_id<Do>,
                                   .actor_type = ticker.type,
                                   .key = ticker.key};
    network.client_sends(id, hello_frame() + frame(header, payload_of<Do>(std::uint32_t{op}, events, 0U,
                                                                          std::string(padding_bytes, 'x'))));
    std::string input;
    until([&] { return frames_of(input += network.client_reads(id)).size() == 2; });
    network.client_closes(id);
    published += op == publish ? events : 0;
  }
  void catch_up(Subscriber& subscriber) {
    until([&] { return subscriber.read().position.number == published; });
  }
  std::uint32_t follower() const { return (leader().value() + 1) % size(); }

  std::uint64_t published = 0;
};

TEST_CASE("a subscriber sees each event once through kills, a snapshot install and an upgrade") {
  static const Application second = application<Ticker<2>>().as_release(2);
  Cluster cluster;
  Subscriber subscriber;
  const auto follow_on = [&](std::uint32_t member) {
    subscriber.connect(cluster.at(member));
    cluster.run(publish_and_throw, 3);
    cluster.run(publish, 5);
    cluster.catch_up(subscriber);
    cluster.run(publish, 2);  // The subscriber reads these events later, from the next member.
  };
  for (int round = 0; round < 4; ++round) {
    const std::uint32_t member = round % 2 == 0 ? *cluster.leader() : cluster.follower();
    follow_on(member);
    cluster.kill(member);
    cluster.run(publish, 1);
    cluster.start(member);
    cluster.until([&] { return cluster.all_caught_up(); });
  }

  const std::uint32_t away = cluster.follower();
  cluster.kill(away);
  while (load_hard_state(cluster.at(*cluster.leader()).disk(), "/node")->oldest_segment_id == 1)
    cluster.run(publish, 1, 30'000);
  cluster.start(away);
  const std::uint64_t starts = cluster.starts(away);
  cluster.until([&] { return cluster.starts(away) > starts && cluster.all_caught_up(); });
  follow_on(away);

  cluster.install_release(second);
  UpgradeRequest upgrade;
  upgrade.release = 2;
  upgrade.attempt = 1;
  REQUIRE(cluster.at(*cluster.leader()).node().upgrades()->request(upgrade));
  for (std::uint32_t member = 0; member < 3; ++member) cluster.until([&] { return cluster.release_of(member) == 2; });
  follow_on(0);
  cluster.catch_up(subscriber);
  CHECK(subscriber.seen[event] == cluster.published);
  CHECK(subscriber.seen[gap] + subscriber.seen[reset] == 0);
}

TEST_CASE("a member that is behind a position waits, and a member without a leader ends its subscriptions") {
  Cluster cluster;
  cluster.run(publish, 1);
  const std::uint32_t behind = cluster.follower();
  cluster.isolate(behind);
  cluster.run(publish, 5);
  Subscriber subscriber;
  subscriber.connect(cluster.at(*cluster.leader()));
  cluster.catch_up(subscriber);
  subscriber.connect(cluster.at(behind));
  cluster.idle(50);
  cluster.fabric().heal();
  cluster.run(publish, 1);
  cluster.catch_up(subscriber);
  CHECK(subscriber.seen[event] == 7);
  CHECK(subscriber.seen[reset] == 0);

  cluster.isolate(behind);
  cluster.until([&] { return subscriber.read().error == WireError::not_leader; });
  CHECK(subscriber.seen[heartbeat] >= 4);
}

TEST_CASE("a subscription follows an actor from before its creation to after its stop") {
  Cluster cluster(1);
  Subscriber subscriber;
  subscriber.connect(cluster.at(0), ample_credit, StreamStart::end);
  const auto soon = [&]() -> Subscriber& {
    cluster.idle(20);
    return subscriber.read();
  };
  CHECK(soon().seen[heartbeat] == 1);
  cluster.run(publish, 2);
  CHECK(soon().seen[event] == 2);
  cluster.run(stop);
  CHECK(soon().seen[reset] == 1);
  cluster.run(publish, 1);
  CHECK(soon().seen[event] == 3);
  subscriber.send(frame({.kind = FrameKind::unsubscribe, .request = 7}, ""));
  cluster.run(publish, 1);
  CHECK(soon().seen[event] == 3);

  subscriber.connect(cluster.at(0), ample_credit, StreamStart::oldest, "secret");
  CHECK(soon().error == WireError::unknown_stream);
  subscriber.connect(cluster.at(0), ample_credit, StreamStart::oldest, "feed", 10);
  CHECK(soon().error == WireError::invalid_key);
  subscriber.connect(cluster.at(0), ample_credit, StreamStart::oldest);
  CHECK(soon().seen[event] == 5);
  cluster.run(lock, 1);
  CHECK(soon().error == WireError::forbidden);
}

TEST_CASE("1,000 stalled subscribers hold few events, and each gets a gap") {
  Cluster cluster(1);
  std::vector<Subscriber> stalled(1000);
  constexpr std::size_t not_reading = 10;  // These stop reading their sockets. The rest run out of flow-control credit.
  for (std::size_t i = 0; i < stalled.size(); ++i)
    stalled[i].connect(cluster.at(0), i < not_reading ? ample_credit : 1);
  cluster.until([&] { return stalled.back().read().seen[heartbeat] != 0; });
  for (std::size_t i = 0; i < not_reading; ++i) stalled[i].set_reading(false);
  Subscriber attentive;
  attentive.connect(cluster.at(0));
  for (int i = 0; i < 6; ++i) {
    cluster.run(publish, 500);
    cluster.catch_up(attentive);
  }
  CHECK(attentive.seen[event] == cluster.published);

  for (std::size_t i = 0; i < stalled.size(); ++i) {
    if (i >= not_reading) REQUIRE(stalled[i].read().seen[event] == 1);
    stalled[i].set_reading(true);
    stalled[i].send(frame_of({.kind = FrameKind::credit, .request = 7}, wire::Credit{40}));
  }
  for (Subscriber& subscriber : stalled) cluster.until([&] { return subscriber.read().seen[gap] == 1; });
  CHECK(stalled.back().seen[event] == 2);
  cluster.catch_up(stalled[0]);
  for (Subscriber& subscriber : stalled) subscriber.close();
  cluster.run(publish, 1);
  cluster.catch_up(attentive);
}

}  // namespace lockstep::stream_simulation_test
