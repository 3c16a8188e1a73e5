// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>
#include <fmt/format.h>

#include <random>

#include "kv.hpp"
#include "kv_resp.hpp"
#include "tests/simulator/simulated_members.hpp"

namespace lockstep::redis_reads_test {

using namespace lockstep::testing;

constexpr std::int64_t ms = 1'000'000;

std::string bulk(const std::string& value) {
  return fmt::format("${}\r\n{}\r\n", value.size(), value);
}

struct Client {
  FakeNetwork& network;
  io::ConnectionId id = network.connect(SimulatedNode::resp_listener);

  void send(std::string_view commands) { network.client_sends(id, commands); }
  std::string read() { return network.client_reads(id); }
};

struct Standalone {
  explicit Standalone(std::uint32_t executors = 1, const Application& program = application<kv::Database>())
      : simulation(program, MemoryDisk(1)),
        node(simulation.start_standalone({.executors = executors, .resp = resp::serve(kv::resp_application)})) {}

  std::string ask(std::string_view commands) {
    client.send(commands);
    simulation.settle();
    return client.read();
  }
  void poll() {
    for (int i = 0; i < 20; ++i) node.poll();
  }

  SimulatedMembers simulation;
  SimulatedNode& node;
  Client client{node.network()};
};

struct Cluster {
  explicit Cluster(std::uint64_t seed)
      : members(application<kv::Database>(), 3, seed, {}, 0, resp::serve(kv::resp_application)) {
    REQUIRE(members.wait([&] { return members.all_caught_up(); }));
  }
  /// Connects a client to the leader, through the leader's second perimeter (client I/O thread) if it has one.
  Client connect() { return {members.at(members.leader().value()).network(1)}; }
  void expect(Client& client, std::string_view commands, const std::string& expected) {
    client.send(commands);
    std::string replies;
    members.wait([&] { return (replies += client.read()).size() >= expected.size(); });
    REQUIRE(replies == expected);
  }

  SimulatedMembers members;
};

/// Sends random reads and writes on several connections and databases. Calls `step` at random points in between.
void check_pipelines(FakeNetwork& network, std::uint64_t seed, const auto& step) {
  CAPTURE(seed);
  struct Pipeline {
    Client client;
    std::array<int, 4> counts = {};
    std::string expected = {};
  };
  std::array<Pipeline, 3> pipelines{{{{network}}, {{network}}, {{network}}}};
  std::mt19937_64 random(seed);
  for (int i = 0; i < 1500; ++i) {
    const std::size_t key = random() % 3;
    const std::size_t database = random() % 4;
    const bool writes = random() % 3 == 0;
    int& count = pipelines[key].counts[database];
    pipelines[key].client.send(fmt::format("SELECT {}\r\n{} {}\r\n", database, writes ? "INCR" : "GET", key));
    const std::string value = count == 0 ? "$-1\r\n" : bulk(std::to_string(count));
    pipelines[key].expected += "+OK\r\n" + (writes ? fmt::format(":{}\r\n", ++count) : value);
    for (auto steps = random() % 12 == 0 ? random() % 20 : 0; steps != 0; --steps) step();
  }
  for (int i = 0; i < 1000; ++i) step();
  for (Pipeline& pipeline : pipelines) CHECK(pipeline.client.read() == pipeline.expected);
}

TEST_CASE("a Redis read sees the earlier writes of its connection and none of the later ones") {
  for (std::uint32_t seed = 1; seed <= 3; ++seed) {
    Standalone one(seed);
    one.simulation.settle();
    check_pipelines(one.node.network(), seed, [&] { one.node.poll(); });
    Cluster three(seed);
    check_pipelines(three.connect().network, seed, [&] { three.members.step(); });
  }
}

/// A counter actor that also sends large actor messages, so that backpressure delays the requests that follow.
struct Sender {
  static constexpr auto name = kv::Database::name;
  using Accepts = lockstep::Accepts<kv::IncrBy, kv::Get>;
  using Receives = lockstep::Receives<kv::Bulk>;
  using Sends = lockstep::Sends<kv::Bulk>;
  std::int64_t count = 0;

  void on(const kv::IncrBy&, Context& cx) {
    const std::string text(8000, 'x');
    for (int i = 0; i < 16; ++i) cx.send<kv::Bulk>(ref<Sender>(1), text);
    cx.reply<kv::Integer>(++count);
  }
  void on(const kv::Bulk&, Context&) {}
  void on(const kv::Get&, Query& query) const { query.reply<kv::Integer>(count); }
};

TEST_CASE("a Redis read stays in order when backpressure delays the writes") {
  Standalone one(2, application<Sender>());
  std::string commands;
  std::string expected;
  for (int i = 1; i <= 200; ++i) {
    commands += "INCR k\r\nGET k\r\n";
    expected += fmt::format(":{0}\r\n:{0}\r\n", i);
  }
  CHECK(one.ask(commands) == expected);
}

TEST_CASE("Redis reads append nothing to the log") {
  Cluster three(1);
  Client client = three.connect();
  const auto last_index = [&] { return three.members.status(*three.members.leader())->last_index; };
  const std::string reads = "GET k\r\nMGET k\r\nEXISTS k\r\nTTL k\r\nDBSIZE\r\nMULTI\r\nEXISTS k\r\nEXEC\r\n";
  const auto before = last_index();
  three.expect(client, reads, "$-1\r\n*1\r\n$-1\r\n:0\r\n:-2\r\n:0\r\n+OK\r\n+QUEUED\r\n*1\r\n:0\r\n");
  CHECK(last_index() == before);
  std::string commands;
  std::string expected;
  for (int i = 0; i < 100; ++i) {
    commands += fmt::format("SET k {}\r\nGET k\r\n", i);
    expected += "+OK\r\n" + bulk(std::to_string(i));
  }
  three.expect(client, commands, expected);
  CHECK(last_index() <= before + 100);
}

TEST_CASE("a Redis read does not wait for the uncommitted writes of other connections") {
  Standalone one;
  REQUIRE(one.ask("SET k old\r\n") == "+OK\r\n");
  one.simulation.complete_only(0, 0);
  Client writer{one.node.network()};
  writer.send("SET k new\r\nGET k\r\n");
  one.poll();
  one.client.send("GET k\r\n");
  one.poll();
  CHECK(one.client.read() == bulk("old"));
  CHECK(writer.read().empty());
}

TEST_CASE("time passes for Redis reads on an idle node") {
  Standalone one;
  REQUIRE(one.ask("SET k v PX 5000\r\n") == "+OK\r\n");
  one.simulation.clock().advance(3000 * ms);
  CHECK(one.ask("TTL k\r\n") == ":2\r\n");
  one.simulation.clock().advance(2001 * ms);
  one.simulation.settle();
  CHECK(one.ask("DBSIZE\r\nGET k\r\n") == ":0\r\n$-1\r\n");
}

TEST_CASE("a key does not appear expired while an uncommitted write can still keep it") {
  Standalone one;
  REQUIRE(one.ask("SET k v PX 500\r\n") == "+OK\r\n");
  one.simulation.complete_only(0, 0);
  Client{one.node.network()}.send("PERSIST k\r\n");
  one.poll();
  one.simulation.clock().advance(600 * ms);
  one.client.send("GET k\r\n");
  one.poll();
  one.simulation.complete_only(0, UINT64_MAX);
  CHECK(one.ask("GET k\r\n") == bulk("v") + bulk("v"));
}

TEST_CASE("a deposed leader answers no Redis read with an old value") {
  for (std::uint64_t seed = 1; seed <= 4; ++seed) {
    CAPTURE(seed);
    Cluster three(seed);
    SimulatedMembers& members = three.members;
    const std::uint32_t deposed = *members.leader();
    Client stale = three.connect();
    three.expect(stale, "SET k old\r\n", "+OK\r\n");
    members.isolate(deposed);
    members.pause(deposed, 60'000 * ms);
    REQUIRE(members.wait([&] { return members.leader() != deposed; }));
    Client current = three.connect();
    three.expect(current, "SET k new\r\n", "+OK\r\n");
    stale.send(seed % 2 == 0 ? "GET k\r\n" : "GET k\r\nSET other 1\r\nGET k\r\n");
    members.pause(deposed, 0);
    members.fabric().heal();
    REQUIRE(members.wait([&] { return members.all_caught_up(); }));
    CHECK(!stale.read().contains("old"));
  }
}

TEST_CASE("a leader without a quorum answers no Redis read") {
  Cluster three(1);
  Client client = three.connect();
  three.expect(client, "SET k v\r\n", "+OK\r\n");
  three.members.isolate(*three.members.leader());
  client.send("GET k\r\n");
  CHECK(!three.members.wait([&] { return !client.read().empty(); }, 500 * ms));
}

}  // namespace lockstep::redis_reads_test
