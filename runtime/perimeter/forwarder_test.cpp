// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/forwarder.hpp"

#include <doctest/doctest.h>
#include <fmt/format.h>

#include <algorithm>
#include <cstdint>
#include <deque>
#include <map>
#include <random>
#include <set>
#include <string>
#include <vector>

#include "journal/testing/scratch_directory.hpp"
#include "runtime/io/testing/test_authority.hpp"
#include "runtime/perimeter/forwarding_header.hpp"
#include "runtime/testing/fake_network.hpp"

namespace lockstep::forwarder_test {

using testing::FakeNetwork;
using testing::PeerFabric;

constexpr std::uint32_t native_port = 0;
constexpr std::uint32_t http_port = 1;
constexpr std::int64_t ms = 1'000'000;

std::string address_of(std::uint32_t id) {
  return fmt::format("10.0.0.{}:7070", id);
}

/// A Forwarder, and a record of the connections that it has passed to its member.
struct Member {
  struct Served {
    std::uint32_t port = 0;
    std::string client_host;
    std::string input = {};
    bool is_closed = false;
  };

  Member(PeerFabric& fabric, const Now& now, std::uint32_t id, Forwarder::Options options)
      : network(fabric.plug_in(id, fmt::format("10.0.0.{}:7100", id))), forwarder(network, now, with(options, id)) {
    fabric.add_native_port(id, address_of(id));
    for (const char* const protocol : {"peer", "native", "http"}) {
      REQUIRE(forwarder.listen({}));
      forwarder.set_protocol(protocol);
    }

    for (std::uint32_t each = 1; each <= 3; ++each)
      leadership.members.set(
          {.id = each, .native = address_of(each), .forwarding_key = HashSecret{each, 7}, .always_forwards = true});
  }

  Forwarder::Options with(Forwarder::Options options, std::uint32_t id) const {
    options.leadership = &leadership;
    options.self = id;
    options.key = {id, 7};
    return options;
  }

  void poll() {
    for (const io::NetworkEvent& event : forwarder.poll()) {
      if (event.kind == io::NetworkEventKind::accepted)
        served[event.connection] = {event.listener - 1, forwarder.endpoints(event.connection).remote.host};
      if (!served.contains(event.connection)) continue;  // The Forwarder has rejected it.

      Served& connection = served.at(event.connection);
      connection.input.append(reinterpret_cast<const char*>(event.data.data()), event.data.size());
      connection.is_closed = event.kind == io::NetworkEventKind::closed;
    }
  }

  io::ConnectionId connect(std::uint32_t port, const std::string& input) {
    const io::ConnectionId id = network.connect(port);
    network.client_sends(id, input);
    return id;
  }

  Served& only_served() {
    REQUIRE(served.size() == 1);
    return served.begin()->second;
  }

  /// Authenticates the newest connection, and replies to it.
  void admit_newest(Principal principal) {
    static const std::string welcome = "welcome";
    forwarder.note_identified(served.rbegin()->first, principal);
    forwarder.send(served.rbegin()->first, std::as_bytes(std::span(welcome)));
  }

  void reply(const std::string& bytes) { forwarder.send(served.begin()->first, std::as_bytes(std::span(bytes))); }

  Leadership leadership;
  FakeNetwork& network;
  Forwarder forwarder;
  std::map<io::ConnectionId, Served> served;
};

struct Cluster {
  explicit Cluster(const Forwarder::Options& options = {}) {
    for (std::uint32_t id = 1; id <= 3; ++id) members.emplace_back(fabric, now, id, options);
    elect(1);
  }

  Member& operator[](std::uint32_t id) { return members[id - 1]; }

  /// Pass 0 for no leader.
  void elect(std::uint32_t leader) {
    for (std::uint32_t id = 1; id <= 3; ++id) {
      (*this)[id].leadership.leader = leader;
      (*this)[id].leadership.sequencing = id == leader;
    }
  }

  void run_for(std::int64_t duration_ns) {
    for (std::int64_t passed_ns = 0; passed_ns < duration_ns; passed_ns += ms) {
      clock.advance(ms);
      now.steady_ns = clock.steady_ns();
      for (std::uint32_t id = 1; id <= 3; ++id)
        if (fabric.is_up(id)) (*this)[id].poll();
    }
  }

  ManualClock clock{0};
  Now now;
  PeerFabric fabric{clock, 1};
  std::deque<Member> members;
};

TEST_CASE("a follower passes a client's bytes to the same port of the leader, and the replies back") {
  for (const std::uint32_t port : {native_port, http_port}) {
    Cluster cluster;
    const io::ConnectionId client = cluster[2].connect(port, "request");
    cluster.run_for(20 * ms);
    CHECK(cluster[2].served.empty());
    CHECK(cluster[1].only_served().port == port);
    CHECK(cluster[1].only_served().input == "request");

    const std::string reply = "reply";
    cluster[1].reply(reply);
    cluster.run_for(ms);
    cluster[1].forwarder.close(cluster[1].served.begin()->first);
    cluster.run_for(20 * ms);
    CHECK(cluster[2].network.client_reads(client) == "reply");
    CHECK_FALSE(cluster[2].network.is_open(client));
    CHECK(cluster[2].forwarder.connections() == 0);
  }
}

TEST_CASE("the leader believes a client's address only if the header has the right tag") {
  const ForwardingHeader header{"http", {.local = {"10.0.0.2", 8080}, .remote = {"192.0.2.7", 0}}};
  Cluster cluster;
  cluster[1].network.set_chunk_bytes(3);

  const io::ConnectionId forged = cluster[1].connect(native_port, header.encode({2, 7}) + "request");
  const io::ConnectionId endless = cluster[1].connect(native_port, "LOCKSTEP-FORWARD/2 " + std::string(300, 'a'));
  cluster[1].connect(native_port, header.encode({1, 7}) + "request");
  cluster.run_for(200 * ms);

  CHECK_FALSE(cluster[1].network.is_open(forged));
  CHECK_FALSE(cluster[1].network.is_open(endless));
  CHECK(cluster[1].only_served().client_host == "192.0.2.7");
  CHECK(cluster[1].only_served().input == "request");
}

TEST_CASE("a connection waits while the leader is down, and then reaches only its successor") {
  for (const std::uint32_t successor : {2U, 3U}) {
    Cluster cluster;
    cluster.fabric.unplug(1);
    cluster[2].connect(http_port, "request");
    cluster.run_for(500 * ms);
    cluster.elect(0);
    cluster.run_for(500 * ms);
    cluster.elect(successor);
    cluster.run_for(200 * ms);

    CHECK(cluster[successor].only_served().input == "request");
    CHECK(cluster[5 - successor].served.empty());
  }
}

TEST_CASE("without a leader, a follower serves the connection itself") {
  Cluster cluster;
  cluster.elect(0);
  cluster[2].connect(http_port, std::string(100'000, 'a'));
  cluster.run_for(4900 * ms);
  CHECK(cluster[2].served.empty());

  cluster.run_for(200 * ms);
  CHECK(cluster[2].only_served().input.size() == 100'000);
  CHECK_FALSE(cluster[2].forwarder.take_new_leader());

  cluster.elect(3);
  cluster.run_for(ms);
  CHECK(cluster[2].forwarder.take_new_leader());
}

TEST_CASE("a connection to an unreachable leader closes, and its bytes go nowhere else") {
  for (const std::uint32_t successor : {0U, 3U}) {
    Cluster cluster;
    const io::ConnectionId client = cluster[2].connect(http_port, "request");
    cluster.run_for(20 * ms);
    cluster.fabric.unplug(1, /*notify_peers=*/false);
    cluster.elect(successor);
    cluster.run_for(successor == 0 ? 5200 * ms : 500 * ms);

    CHECK_FALSE(cluster[2].network.is_open(client));
    CHECK(cluster[2].served.empty());
    CHECK(cluster[3].served.empty());
  }
}

TEST_CASE("two members that take each other for the leader do not forward in a circle") {
  Cluster cluster;
  cluster[1].leadership.sequencing = false;
  cluster[1].leadership.leader = 2;
  const io::ConnectionId client = cluster[2].connect(http_port, "request");
  cluster.run_for(1000 * ms);
  CHECK(cluster[1].forwarder.connections() == 1);
  CHECK(cluster[2].forwarder.connections() == 1);

  cluster.run_for(5000 * ms);
  CHECK_FALSE(cluster[2].network.is_open(client));
}

TEST_CASE("a follower serves its clients itself if the leader does not accept forwarded connections") {
  Cluster cluster;
  cluster[2].leadership.members.set({.id = 1, .native = address_of(1)});
  cluster[2].connect(http_port, "request");
  cluster.run_for(20 * ms);
  CHECK(cluster[2].only_served().input == "request");
}

TEST_CASE("a follower stops reading a client whom the leader does not read") {
  Cluster cluster;
  cluster.fabric.set_window_bytes(4096);
  cluster[2].network.set_chunk_bytes(4096);
  const io::ConnectionId client = cluster[2].connect(http_port, "a");
  cluster.run_for(20 * ms);
  cluster[1].forwarder.pause(cluster[1].served.begin()->first);

  cluster[2].network.client_sends(client, std::string(200'000, 'a'));
  cluster.run_for(100 * ms);
  CHECK(cluster[2].network.is_paused(client));

  cluster[1].forwarder.resume(cluster[1].served.begin()->first);
  cluster.run_for(500 * ms);
  CHECK(cluster[1].only_served().input.size() == 200'001);
}

TEST_CASE("a follower disconnects a client that reads nothing, or that holds too much memory") {
  for (const std::size_t reply_bytes : {100U, 200'000U}) {
    Cluster cluster({.send_timeout_ns = 1000 * ms, .max_memory_bytes = 50'000});
    const io::ConnectionId client = cluster[2].connect(http_port, "request");
    cluster.run_for(20 * ms);
    const io::ConnectionId other = cluster[2].connect(http_port, "request");
    cluster[2].network.set_reading(client, false);

    const std::string reply(reply_bytes, 'a');
    cluster[1].reply(reply);
    cluster.run_for(reply_bytes == 100 ? 1200 * ms : 20 * ms);
    CHECK_FALSE(cluster[2].network.is_open(client));
    CHECK(cluster[2].network.is_open(other));
  }
}

TEST_CASE("one address cannot keep other clients out of a follower") {
  Cluster cluster({.max_connections = 10});
  for (int i = 0; i != 20; ++i) cluster[2].connect(http_port, "flood");
  cluster.run_for(20 * ms);
  CHECK(cluster[1].served.size() == 10);

  cluster[2].network.set_client_host("192.0.2.7");
  const io::ConnectionId client = cluster[2].connect(http_port, "request");
  cluster.run_for(20 * ms);
  CHECK(cluster[2].network.is_open(client));
  CHECK(cluster[2].forwarder.connections() == 10);
  CHECK(cluster[1].served.rbegin()->second.client_host == "192.0.2.7");
}

/// Connects a client to member 2, and lets the leader authenticate it.
io::ConnectionId sign_in(Cluster& cluster, Principal principal) {
  const io::ConnectionId client = cluster[2].connect(http_port, "token");
  cluster.run_for(50 * ms);
  cluster[1].admit_newest(principal);
  cluster.run_for(20 * ms);
  REQUIRE(cluster[2].network.client_reads(client) == "welcome");
  return client;
}

TEST_CASE("a stranger takes no slot and no memory of a follower from a client that has authenticated") {
  for (const std::uint32_t port : {native_port, http_port}) {
    for (const std::string& input : {std::string(), std::string("x"), std::string(30'000, 'x')}) {
      Cluster cluster({.max_connections = 10, .max_memory_bytes = 60'000});
      std::vector<io::ConnectionId> clients;
      for (int i = 0; i != 10; ++i) clients.push_back(sign_in(cluster, 7));

      for (int i = 0; i != 100; ++i) {
        cluster[2].network.set_client_host(fmt::format("192.0.2.{}", i));
        cluster[2].connect(port, input);
        cluster.run_for(ms);
      }
      for (const io::ConnectionId client : clients) CHECK(cluster[2].network.is_open(client));
      CHECK(cluster[2].forwarder.connections() <= 10 + 4 + 1);
    }
  }
}

TEST_CASE("a follower protects a client that has authenticated before its first reply") {
  for (const bool is_sending : {false, true}) {
    Cluster cluster({.max_connections = 4});
    for (int i = 0; i != 3; ++i) cluster[2].connect(http_port, "x");
    const io::ConnectionId client = cluster[2].connect(http_port, "token");
    cluster.run_for(50 * ms);

    const io::ConnectionId served =
        std::ranges::find_if(cluster[1].served, [](const auto& each) { return each.second.input == "token"; })->first;
    const std::string greeting = is_sending ? "hello" : "";
    if (is_sending) cluster[1].forwarder.send(served, std::as_bytes(std::span(greeting)));
    cluster[1].forwarder.note_identified(served, 7);
    cluster.run_for(20 * ms);

    for (int i = 0; i != 20; ++i) {
      cluster[2].connect(http_port, "x");
      cluster.run_for(ms);
    }
    CHECK(cluster[2].network.is_open(client));
    CHECK(cluster[2].network.client_reads(client) == greeting);
  }
}

TEST_CASE("a follower takes slots from the principal that has the most, although all clients share an address") {
  Cluster cluster({.max_connections = 10});
  const io::ConnectionId modest = sign_in(cluster, first_user);
  for (int i = 0; i != 30; ++i) sign_in(cluster, first_user + 1);
  CHECK(cluster[2].network.is_open(modest));
  CHECK(cluster[2].forwarder.connections() == 10);
}

TEST_CASE("a silent client does not reach the leader at first") {
  Cluster cluster;
  cluster[2].connect(http_port, "");
  cluster.run_for(4900 * ms);
  CHECK(cluster[1].served.empty());

  cluster.run_for(300 * ms);
  CHECK(cluster[1].served.size() == 1);
}

TEST_CASE("a client gets only its own bytes, however the leader's are divided") {
  const std::string sent =
      forwarded_size_line(4) + "a\n1\n" + forwarded_size_line(1) + "b" + forwarded_client_line(7) + "c\n2\nd";
  for (std::size_t step = 1; step <= sent.size(); ++step) {
    ForwardedReplyDecoder decoder;
    std::string output;
    for (std::size_t at = 0; at < sent.size(); at += step) REQUIRE(decoder.decode(sent.substr(at, step), output));
    CHECK(output == "a\n1\nbc\n2\nd");
    CHECK(decoder.client() == 7);
  }

  for (const std::string& other :
       {std::string("HTTP/1.1 200 OK\r\n"), std::string("client x\n"), std::string(40, '1')}) {
    std::string output;
    CHECK_FALSE(ForwardedReplyDecoder().decode(other, output));
    CHECK(output.empty());
  }
}

TEST_CASE("members with TLS forward many clients at once, in both directions") {
  const ScratchDirectory scratch;
  Cluster cluster({.credentials = testing::TestAuthority(scratch.path(), "ca").credentials("member")});
  const io::ConnectionId client = sign_in(cluster, 7);
  CHECK(cluster[1].only_served().input == "token");

  const std::string reply(300'000, 'a');
  cluster[1].reply(reply);
  for (int i = 0; i != 40; ++i) cluster[2].connect(native_port, "request");
  cluster.run_for(500 * ms);
  CHECK(cluster[2].network.client_reads(client) == reply);
  CHECK(cluster[1].served.size() == 41);
  CHECK(cluster[1].served.rbegin()->second.input == "request");
}

TEST_CASE("a leader with TLS serves no connection that is forwarded without it") {
  const ScratchDirectory scratch;
  Cluster cluster({.credentials = testing::TestAuthority(scratch.path(), "ca").credentials("member")});
  const std::string greeting = ForwardingHeader{"tls", {}}.encode({1, 7});
  const std::string header = ForwardingHeader{"http", {}}.encode({1, 7});
  for (const std::size_t chunk_bytes : {greeting.size(), std::size_t{1000}}) {
    cluster[1].network.set_chunk_bytes(chunk_bytes);
    cluster[1].connect(native_port, header + "request");
    cluster[1].connect(native_port, greeting + header + "request");
    cluster.run_for(6000 * ms);
  }
  CHECK(cluster[1].served.empty());
  CHECK(cluster[1].network.open_count() == 0);
}

TEST_CASE("a stopping follower passes on replies, but no new requests") {
  Cluster cluster;
  const io::ConnectionId client = cluster[2].connect(http_port, "first");
  cluster.run_for(20 * ms);
  cluster[2].forwarder.stop_listening();

  const std::string reply = "reply";
  cluster[1].reply(reply);
  cluster[2].network.client_sends(client, "second");
  cluster.run_for(500 * ms);
  CHECK(cluster[2].network.client_reads(client) == "reply");
  CHECK(cluster[1].only_served().input == "first");
  CHECK(cluster[2].forwarder.connections() == 0);
}

TEST_CASE("silent connections to the leader do not keep a forwarded one out") {
  Cluster cluster({.max_connections = 300});
  for (int i = 0; i != 1000; ++i) cluster[1].connect(native_port, "");
  cluster.run_for(ms);
  cluster[2].connect(http_port, "request");
  cluster.run_for(20 * ms);

  std::vector<std::string> inputs;
  for (const auto& [id, served] : cluster[1].served)
    if (served.port == http_port) inputs.push_back(served.input);
  CHECK(inputs == std::vector<std::string>{"request"});
}

/// Clients and a flood of strangers connect to a follower while the leader changes. The flood has the clients' address,
/// or a new one for each connection.
/// The oracle is what the clients were told: each gets its own welcome, and only a failover ends its connection.
class FloodSimulation {
 public:
  FloodSimulation(std::uint64_t seed, const Forwarder::Options& options, bool has_many_addresses)
      : random_(seed), cluster_(options), has_many_addresses_(has_many_addresses) {}

  void run_term() {
    leader_ = leader_ % 3 + 1;
    cluster_.elect(leader_);
    cluster_.run_for(500 * ms);
    for (const Client& client : clients_) CHECK_FALSE(cluster_[client.member].network.is_open(client.id));
    clients_.clear();

    const std::uint32_t follower = (leader_ + below(2)) % 3 + 1;
    for (int step = 0; step != 300; ++step) {
      flood(follower);
      if (step % 50 < 2 && step < 150) add_client(follower);
      cluster_.run_for(ms);
      admit_clients();
    }

    for (const Client& client : clients_) {
      CHECK(cluster_[client.member].network.is_open(client.id));
      CHECK(cluster_[client.member].network.client_reads(client.id) == client.token);
    }
  }

 private:
  struct Client {
    std::uint32_t member = 0;
    io::ConnectionId id = io::ConnectionId::none;
    std::string token;
  };

  std::uint32_t below(std::uint32_t limit) { return static_cast<std::uint32_t>(random_() % limit); }

  /// Strangers arrive several times as fast as the leader can shake hands with the follower.
  void flood(std::uint32_t member) {
    for (int i = 0; i != 6; ++i) {
      if (has_many_addresses_)
        cluster_[member].network.set_client_host(fmt::format("10.1.{}.{}", below(256), below(256)));
      const io::ConnectionId id = cluster_[member].connect(below(2), std::string(below(13), 'x'));
      if (below(8) == 0) cluster_[member].network.client_closes(id);
    }
  }

  void add_client(std::uint32_t member) {
    cluster_[member].network.set_client_host(io::Endpoint{}.host);
    ++last_token_;
    const std::string token = fmt::format("token {:<200}.", last_token_);
    clients_.push_back({member, cluster_[member].connect(below(2), token), token});
  }

  /// Plays the leader's perimeter, which welcomes a client with its token.
  void admit_clients() {
    Member& leader = cluster_[leader_];
    std::erase_if(leader.served, [](const auto& each) { return each.second.is_closed; });

    for (const auto& [id, served] : leader.served) {
      if (!served.input.ends_with('.') || admitted_.contains(served.input)) continue;

      const std::string& welcome = *admitted_.insert(served.input).first;
      leader.forwarder.note_identified(id, 7);
      leader.forwarder.send(id, std::as_bytes(std::span(welcome)));
    }
  }

  std::mt19937_64 random_;
  std::set<std::string> admitted_;
  Cluster cluster_;
  bool has_many_addresses_;
  std::uint32_t leader_ = 0;
  std::deque<Client> clients_;
  int last_token_ = 0;
};

TEST_CASE("new clients get through a follower that strangers flood, also after a failover") {
  const ScratchDirectory scratch;
  const io::TlsCredentials credentials = testing::TestAuthority(scratch.path(), "ca").credentials("member");

  for (std::uint64_t seed = 1; seed <= 8; ++seed) {
    CAPTURE(seed);
    Forwarder::Options options{.max_connections = seed % 4 < 2 ? 256U : 4096U};
    if (seed % 2 == 0) options.credentials = credentials;

    FloodSimulation simulation(seed, options, /*has_many_addresses=*/seed > 4);
    for (int term = 0; term != 2; ++term) simulation.run_term();
  }
}

}  // namespace lockstep::forwarder_test
