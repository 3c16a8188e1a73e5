// SPDX-License-Identifier: Apache-2.0
// Tests live queries on a simulated cluster, through the frames of the native protocol.
#include <doctest/doctest.h>

#include "runtime/testing/perimeter_fixture.hpp"
#include "test_messages_generated.h"
#include "tests/simulator/simulated_members.hpp"

namespace lockstep::live_query_simulation_test {

using namespace lockstep::testing;
using wire::FrameKind;
using wire::WireError;

enum Op : std::uint32_t { add, add_to_other, touch, lock, stop };

std::uint64_t query_runs = 0;

/// GetBalance divides the count by its `account`.
struct Meter {
  static constexpr auto name = "meter";
  using Accepts = lockstep::Accepts<Do, GetBalance, Deposit, Look>;

  std::int64_t count = 0;
  std::uint64_t is_locked = 0;

  void on(const Do& m, Transaction& tx) {
    if (m.op() == add) ++count;
    if (m.op() == add_to_other) static_cast<void>(tx.invoke<Do>(ref<Meter>(m.a()), std::uint32_t{add}, 0U, 0U, ""));
    if (m.op() == lock) is_locked = 1;
    if (m.op() == stop) tx.stop();
  }
  void on(const GetBalance& m, Query& query) const {
    ++query_runs;
    if (m.account() == 0) throw std::runtime_error("division by zero");
    if (is_locked != 0) return query.refuse<Count>(-1);
    query.reply<Count>(count / static_cast<std::int64_t>(m.account()));
  }
  void on(const Look& m, Query& query) const {
    ++query_runs;
    query.reply<Do>(0U, 0U, 0U, std::string(m.what(), 'x'));
  }
  void on(const Deposit&, GlobalQuery& query) const { query.reply<Count>(0); }
};
constexpr std::uint32_t meter_type = name_id(Meter::name);
constexpr std::uint32_t ample_credit = 1U << 30U;

class Watcher {
 public:
  void connect(SimulatedNode& node, const std::string& query = payload_of<GetBalance>(1U),
               std::uint32_t type = message_id<GetBalance>) {
    network_ = &node.network(connections_++);
    id_ = network_->connect();
    const wire::FrameHeader header{
        .kind = FrameKind::watch, .request = 7, .message_type = type, .actor_type = meter_type, .key = 1};
    send(hello_frame({}) + frame(header, std::string(reinterpret_cast<const char*>(&from), sizeof from) + query));
  }
  void send(const std::string& bytes) { network_->client_sends(id_, bytes); }
  void close() { network_->client_closes(id_); }

  Watcher& read() {
    for (const ReadFrame& received : frames_of(network_->client_reads(id_))) {
      if (received.header.kind == FrameKind::error) error = received.error();
      if (received.header.kind == FrameKind::reply) is_refused = received.header.flags == wire::flag_refused;
      if (received.header.kind != FrameKind::stream_item) continue;
      wire::StreamItem item;
      std::memcpy(&item, received.payload.data(), sizeof item);
      from.position = item.position;
      if (item.kind != StreamItemKind::event) {
        ++heartbeats;
        continue;
      }
      std::memcpy(&results.emplace_back(), received.payload.data() + sizeof item, sizeof(std::int64_t));
    }
    return *this;
  }

  wire::Watch from{.credit_bytes = ample_credit};
  std::vector<std::int64_t> results;
  std::uint64_t heartbeats = 0;
  wire::ErrorBody error;
  bool is_refused = false;

 private:
  FakeNetwork* network_ = nullptr;
  io::ConnectionId id_{};
  std::uint32_t connections_ = 0;
};

using Results = std::vector<std::int64_t>;

/// Meter 1 starts with a count of 1.
class Cluster : public SimulatedMembers {
 public:
  explicit Cluster(std::uint32_t rate_limit = 0) : SimulatedMembers(application<Meter>(), 0, 1) {
    before_starts([=](NodeConfig& config) {
      config.executors = 1;
      config.rate_limit = rate_limit;
    });
    found(3, 1);
    set_idling(Idling::sleep);
    until([&] { return all_caught_up(); });
    run(add);
    idle(50);
    query_runs = 0;
  }

  void until(const std::function<bool()>& holds) { REQUIRE_MESSAGE(wait(holds), describe()); }
  void idle(std::int64_t ms) {
    until([&, end_ns = clock().steady_ns() + ms * 1'000'000] { return clock().steady_ns() >= end_ns; });
  }
  /// Runs one request on the leader, and returns the header of its reply.
  wire::FrameHeader run(Op op, std::uint64_t key = 1, std::uint64_t other = 0) {
    FakeNetwork& network = at(*leader()).network();
    const io::ConnectionId id = network.connect();
    const wire::FrameHeader header{
        .kind = FrameKind::request, .request = 1, .message_type = message_id<Do>, .actor_type = meter_type, .key = key};
    network.client_sends(id, hello_frame({.capabilities = wire::capability_sessions | wire::capability_seq}));
    std::string input;
    for (const std::size_t frames : {2U, 3U}) {  // The second request is a retry.
      network.client_sends(id, frame(header, payload_of<Do>(std::uint32_t{op}, other, 0U, "")));
      until([&] { return frames_of(input += network.client_reads(id)).size() == frames; });
    }
    network.client_closes(id);
    REQUIRE(frames_of(input)[1].header.key == frames_of(input)[2].header.key);
    return frames_of(input)[1].header;
  }
  std::uint32_t follower(std::uint32_t which = 1) const { return (leader().value() + which) % size(); }
};

TEST_CASE("a watcher gets the result at once, and again without delay when a handler or a transaction alters it") {
  Cluster cluster;
  Watcher watcher;
  watcher.connect(cluster.at(cluster.follower()));
  cluster.idle(5);
  CHECK(watcher.read().results == Results{1});
  for (std::int64_t count = 2; count != 8; ++count) {
    cluster.idle(30);
    const std::uint64_t seq = (count % 2 == 0 ? cluster.run(add) : cluster.run(add_to_other, 2, 1)).key;
    cluster.idle(20);  // A follower learns of a commit with the next heartbeat.
    CHECK(watcher.read().results.back() == count);
    CHECK(seq != 0);
    CHECK(watcher.from.position.number >= seq);
  }
}

TEST_CASE("a query runs only after its actor has changed, and an equal result is not sent") {
  Cluster cluster;
  Watcher watcher;
  watcher.connect(cluster.at(cluster.follower()));
  for (int i = 0; i != 5; ++i) {
    cluster.run(add, 2);
    cluster.idle(1000);
  }
  CHECK(query_runs == 1);
  CHECK(watcher.read().heartbeats >= 4);
  cluster.run(touch);
  cluster.idle(100);
  CHECK(query_runs == 2);
  CHECK(watcher.read().results == Results{1});
}

TEST_CASE("the query of a busy actor runs once per interval, even if its result stays the same") {
  for (const std::uint64_t divisor : {1U, 1'000'000U}) {
    for (const auto& [asked_ms, granted_ms] : {std::pair(0U, 20U), {100U, 100U}}) {
      CAPTURE(divisor);
      CAPTURE(asked_ms);
      Cluster cluster;
      Watcher watcher;
      watcher.from.interval_ms = asked_ms;
      watcher.connect(cluster.at(*cluster.leader()), payload_of<GetBalance>(divisor));
      std::uint64_t count = 1;
      for (const auto end_ns = cluster.clock().steady_ns() + 1'000'000'000; cluster.clock().steady_ns() < end_ns;
           ++count)
        cluster.run(add);
      REQUIRE(count > 100);
      CHECK(query_runs <= 1000 / granted_ms + 1);
      CHECK(query_runs >= 700 / granted_ms);
      cluster.idle(granted_ms + 5);
      CHECK(watcher.read().results.back() == static_cast<std::int64_t>(count / divisor));
    }
  }
}

TEST_CASE("a watcher without credit causes no work, and then skips to the latest result") {
  Cluster cluster;
  Watcher watcher;
  watcher.from.credit_bytes = 1;
  watcher.connect(cluster.at(cluster.follower()));
  for (int i = 0; i != 5; ++i) {
    cluster.idle(50);
    cluster.run(add);
  }
  cluster.idle(50);
  CHECK(query_runs == 1);
  const wire::Credit credit{1000};
  watcher.send(
      frame({.kind = FrameKind::credit, .request = 7}, {reinterpret_cast<const char*>(&credit), sizeof credit}));
  cluster.idle(5);
  CHECK(watcher.read().results == Results{1, 6});
}

TEST_CASE("a member that is behind the watcher's position sends no result until it has caught up") {
  Cluster cluster;
  const std::uint32_t lagging = cluster.follower(2);
  cluster.isolate(lagging);
  cluster.run(add);
  Watcher watcher;
  watcher.connect(cluster.at(*cluster.leader()));
  cluster.idle(5);
  REQUIRE(watcher.read().results == Results{2});
  watcher.close();
  watcher.connect(cluster.at(lagging));
  cluster.idle(100);
  CHECK(watcher.read().results == Results{2});
  cluster.run(add);
  cluster.fabric().heal();
  cluster.until([&] { return watcher.read().results.back() == 3; });
  CHECK(std::ranges::is_sorted(watcher.results));
}

TEST_CASE("a position from a lost history does not make a watcher wait") {
  Cluster cluster;
  Watcher watcher;
  watcher.from.position = {1'000'000, 1'000'000, 1};
  watcher.connect(cluster.at(cluster.follower()));
  cluster.idle(5);
  CHECK(watcher.read().results == Results{1});
}

TEST_CASE("a watch ends with the error or the refusal that its query would get") {
  Cluster cluster;
  SimulatedNode& node = cluster.at(cluster.follower());
  const auto error_for = [&](const std::string& query, std::uint32_t type = message_id<GetBalance>) {
    Watcher watcher;
    watcher.connect(node, query, type);
    cluster.idle(5);
    return watcher.read().error.code;
  };
  CHECK(error_for(payload_of<GetBalance>(0U)) == WireError::trapped);
  CHECK(error_for("x") == WireError::verification_failed);
  CHECK(error_for(std::string(wire::max_watch_query_bytes + 1, 'x')) == WireError::too_large);
  CHECK(error_for(payload_of<Do>(0U, 0U, 0U, ""), message_id<Do>) == WireError::unknown_type);
  CHECK(error_for(payload_of<Deposit>(1U, 1), message_id<Deposit>) == WireError::unsupported);

  Watcher stopped;
  stopped.connect(node);
  cluster.idle(50);
  cluster.run(stop);
  cluster.idle(50);
  CHECK(stopped.read().error.detail == static_cast<std::uint32_t>(TrapKind::no_actor));

  cluster.run(add);
  cluster.idle(50);
  Watcher refused;
  refused.connect(node);
  cluster.idle(50);
  cluster.run(lock);
  cluster.idle(50);
  CHECK(refused.read().is_refused);
  const std::uint64_t runs = query_runs;
  cluster.run(add);
  cluster.idle(50);
  CHECK(query_runs == runs);
}

TEST_CASE("a watch that is closed between two runs of its query does not run it again") {
  Cluster cluster;
  for (const bool closes_connection : {false, true}) {
    Watcher watcher;
    watcher.from.interval_ms = 500;
    watcher.connect(cluster.at(cluster.follower()));
    cluster.idle(50);
    closes_connection ? watcher.close() : watcher.send(frame({.kind = FrameKind::unsubscribe, .request = 7}, ""));
    query_runs = 0;
    cluster.run(add);
    cluster.idle(1000);
    CHECK(query_runs == 0);
  }
}

std::string watches_of_text(std::uint64_t first, std::uint64_t last, std::uint32_t text_bytes) {
  const wire::Watch start{.credit_bytes = ample_credit};
  const std::string payload =
      std::string(reinterpret_cast<const char*>(&start), sizeof start) + payload_of<Look>(text_bytes);
  std::string frames;
  for (std::uint64_t id = first; id <= last; ++id)
    frames += frame(
        {.kind = FrameKind::watch, .request = id, .message_type = message_id<Look>, .actor_type = meter_type, .key = 1},
        payload);
  return frames;
}

TEST_CASE("many large results for one slow connection take a linear number of runs") {
  constexpr std::uint64_t watches = 300;
  Cluster cluster;
  FakeNetwork& network = cluster.at(cluster.follower()).network();
  const io::ConnectionId id = network.connect();
  network.client_sends(id, hello_frame({}) + watches_of_text(1, watches, 100'000));
  std::string input;
  for (int round = 0; round != 500 && input.size() < watches * 100'000; ++round) {
    network.set_reading(id, false);
    cluster.idle(100);
    network.set_reading(id, true);
    cluster.step();
    input += network.client_reads(id);
  }
  CHECK(input.size() >= watches * 100'000);
  CHECK(query_runs <= 4 * watches);
}

TEST_CASE("a principal with a rate limit can hold only so many watches, over all its connections") {
  Cluster cluster(200);
  SimulatedNode& node = cluster.at(cluster.follower());
  io::ConnectionId ids[3];
  const auto count_limited = [&](std::uint64_t client) {
    FakeNetwork& network = node.network(client);
    ids[client] = network.connect();
    network.client_sends(ids[client],
                         hello_frame({.capabilities = wire::capability_rate_limits}) + watches_of_text(1, 150, 1));
    cluster.idle(1500);
    return std::ranges::count_if(frames_of(network.client_reads(ids[client])), [](const ReadFrame& each) {
      return each.header.kind == FrameKind::error && each.error().code == WireError::rate_limited;
    });
  };
  CHECK(count_limited(0) == 0);
  CHECK(count_limited(1) == 300 - RateTable::min_subscriptions);
  node.network(0).client_closes(ids[0]);
  cluster.idle(1500);
  CHECK(count_limited(2) == 0);
}

}  // namespace lockstep::live_query_simulation_test
