// SPDX-License-Identifier: Apache-2.0
#include "cluster/transport/peer_mesh.hpp"

#include <doctest/doctest.h>

#include <algorithm>
#include <array>
#include <deque>
#include <map>
#include <memory>

#include "base/clock.hpp"
#include "base/testing/results.hpp"
#include "cluster/log_entry.hpp"
#include "journal/testing/batches.hpp"
#include "journal/testing/scratch_directory.hpp"
#include "runtime/io/network_split.hpp"
#include "runtime/io/reactor.hpp"
#include "runtime/io/testing/test_authority.hpp"
#include "runtime/io/tls/tls_network.hpp"
#include "runtime/testing/fake_network.hpp"

namespace lockstep::peer_mesh_test {

using namespace lockstep::cluster;

struct NoBatches final : BatchSource {
  Result<BatchView> batch(consensus::Index, const consensus::Entry&) override {
    return fail(ErrorCode::incomplete, "no batches available");
  }
};

struct Inbox final : PeerHandler {
  Result<void> on_frame(consensus::NodeId peer, PeerFrameKind kind, std::span<const std::byte> body) override {
    if (kind == PeerFrameKind::checkpoint) {
      checkpoints.emplace_back(peer, LOCKSTEP_TRY(read_checkpoint(body)));
    } else if (kind == PeerFrameKind::removed) {
      removals.emplace_back(peer, LOCKSTEP_TRY(read_removed(body)).index);
    } else if (kind != PeerFrameKind::hash_secret) {
      messages.push_back(LOCKSTEP_TRY(read_message(peer, kind, body)).message);
      if (!valid) return fail(ErrorCode::corrupt, "peer violated the Raft protocol");
    }
    return {};
  }
  void on_connected(consensus::NodeId peer, bool is_log_only) override { log_only[peer] = is_log_only; }
  void on_leader_gone(consensus::NodeId leader) override { gone_leaders.push_back(leader); }
  std::vector<consensus::NodeId> gone_leaders;
  std::map<consensus::NodeId, bool> log_only;
  std::deque<consensus::Message> messages;
  std::deque<std::pair<consensus::NodeId, consensus::Index>> removals;
  std::deque<std::pair<consensus::NodeId, Checkpoint>> checkpoints;
  bool valid = true;
};

PeerMesh::Options options_of(consensus::NodeId self, const std::array<io::Endpoint, 3>& at) {
  PeerMesh::Options options;
  options.hello.cluster_id = {7, 7};
  options.hello.node = self;
  options.key = ClusterKey(16, std::byte{1});
  for (consensus::NodeId node = 1; node <= 3; ++node)
    if (node != self) options.peers.push_back({node, at[node - 1]});
  options.max_batch_bytes = 4096;
  options.draw_nonce = [self, drawn = std::uint8_t{0}](std::span<std::uint8_t> into) mutable {
    for (std::uint8_t& byte : into) byte = static_cast<std::uint8_t>(self + ++drawn);
  };
  return options;
}

/// Three PeerMesh instances on a simulated network. They use TLS if `credentials` is set.
struct Simulated {
  explicit Simulated(std::uint64_t seed, const io::TlsCredentials* its_credentials = nullptr)
      : credentials(its_credentials), fabric(clock, seed) {
    for (std::uint32_t i = 0; i < 3; ++i) start(i);
  }
  void start(std::uint32_t i) {
    const std::array<io::Endpoint, 3> at{
        {{.host = "10.0.0.1", .port = 1}, {.host = "10.0.0.2", .port = 2}, {.host = "10.0.0.3", .port = 3}}};
    io::Network& plain = fabric.plug_in(i, at[i].text());
    if (credentials != nullptr) tls[i] = std::make_unique<io::TlsNetwork>(plain, *credentials);
    meshes[i] = std::make_unique<PeerMesh>(tls[i] != nullptr ? *tls[i] : plain, options_of(i + 1, at));
  }
  void stop(std::uint32_t i) {
    meshes[i].reset();
    tls[i].reset();
    fabric.unplug(i);
  }
  void poll_once() {
    for (std::uint32_t i = 0; i < 3; ++i) {
      if (meshes[i] == nullptr) continue;
      meshes[i]->poll({.real_ns = 0, .steady_ns = clock.steady_ns()}, inboxes[i]);
      meshes[i]->flush();
    }
    clock.advance(100'000);
  }
  template <class Condition>
  bool wait(Condition holds, int iterations = 60'000) {
    for (; iterations > 0; --iterations, poll_once())
      if (holds()) return true;
    return false;
  }
  [[nodiscard]] bool all_connected() const {
    for (std::uint32_t i = 0; i < 3; ++i)
      for (consensus::NodeId node = 1; node <= 3; ++node)
        if (node != i + 1 && !meshes[i]->is_connected(node)) return false;
    return true;
  }

  const io::TlsCredentials* credentials;
  ManualClock clock;
  testing::PeerFabric fabric;
  std::array<std::unique_ptr<io::TlsNetwork>, 3> tls;
  std::array<Inbox, 3> inboxes;
  std::array<std::unique_ptr<PeerMesh>, 3> meshes;
  NoBatches none;
};

TEST_CASE("all members connect and messages reach their recipients") {
  Simulated net(1);
  REQUIRE(net.wait([&] { return net.all_connected(); }));
  net.meshes[0]->send({3, consensus::AppendReply{5, 0, 9}}, net.none);
  net.meshes[2]->send({2, consensus::VoteReply{6, true, false}}, net.none);
  REQUIRE(net.wait([&] { return !net.inboxes[2].messages.empty() && !net.inboxes[1].messages.empty(); }));
  CHECK(net.inboxes[2].messages.front() == consensus::Message{1, consensus::AppendReply{5, 0, 9}});
  CHECK(net.inboxes[1].messages.front() == consensus::Message{3, consensus::VoteReply{6, true, false}});
  CHECK(net.inboxes[0].messages.empty());
  const Checkpoint checkpoint{4, 5, 6, {7, 8}, {9, 10}, {11, 12}};
  net.meshes[1]->broadcast(checkpoint);
  REQUIRE(net.wait([&] { return !net.inboxes[0].checkpoints.empty() && !net.inboxes[2].checkpoints.empty(); }));
  CHECK(net.inboxes[0].checkpoints.front() == std::pair{consensus::NodeId{2}, checkpoint});
}

TEST_CASE("members reconnect after a restart or a half-open connection") {
  Simulated net(2);
  REQUIRE(net.wait([&] { return net.all_connected(); }));
  net.stop(1);
  REQUIRE(net.wait([&] { return !net.meshes[0]->is_connected(2) && !net.meshes[2]->is_connected(2); }));
  net.start(1);
  REQUIRE(net.wait([&] { return net.all_connected(); }));
  for (int reset = 0; reset < 20; ++reset) {
    net.fabric.reset_one();
    for (int poll_once = 0; poll_once < 30; ++poll_once) net.poll_once();
    REQUIRE(net.wait([&] { return net.all_connected(); }));
  }
}

TEST_CASE("a follower reports its leader as gone only if the leader's host turns its dials away") {
  constexpr int polls_per_ms = 10;
  const ScratchDirectory scratch;
  const io::TlsCredentials credentials = testing::TestAuthority(scratch.path(), "authority").credentials("member");
  enum class Fault { reset, silence, exit, exit_of_follower };

  for (const Fault fault : {Fault::reset, Fault::silence, Fault::exit, Fault::exit_of_follower}) {
    for (const bool uses_tls : {false, true}) {
      for (const int connection_age_ms : {0, 150}) {
        CAPTURE(fault);
        CAPTURE(uses_tls);
        CAPTURE(connection_age_ms);
        Simulated net(3, uses_tls ? &credentials : nullptr);
        REQUIRE(net.wait([&] { return net.all_connected(); }));
        for (const auto& mesh : net.meshes) mesh->set_local_state({.leader = 2});
        net.wait([] { return false; }, connection_age_ms * polls_per_ms);

        if (fault == Fault::reset || fault == Fault::silence) net.fabric.reset_all();
        if (fault == Fault::exit) net.stop(1);
        if (fault == Fault::exit_of_follower) net.stop(0);
        net.poll_once();
        if (fault == Fault::silence)
          for (const std::uint32_t follower : {0U, 2U}) net.fabric.cut(1, follower);
        net.wait([] { return false; }, (connection_age_ms == 0 ? 70 : 20) * polls_per_ms);

        const std::size_t reports = fault == Fault::exit ? 1 : 0;
        CHECK(net.inboxes[0].gone_leaders.size() == reports);
        CHECK(net.inboxes[2].gone_leaders.size() == reports);
        if (fault == Fault::reset) CHECK(net.meshes[2]->is_connected(2));
      }
    }
  }
}

TEST_CASE("members connect over TLS and a stalled handshake times out") {
  const ScratchDirectory scratch;
  const io::TlsCredentials credentials = testing::TestAuthority(scratch.path(), "authority").credentials("member");
  Simulated net(2, &credentials);
  REQUIRE(net.wait([&] { return net.all_connected(); }));
  for (int reset = 0; reset < 20; ++reset) {
    net.fabric.reset_one();
    for (int poll_once = 0; poll_once < 30; ++poll_once) net.poll_once();
    REQUIRE(net.wait([&] { return net.all_connected(); }));
  }
  net.meshes[0]->send({3, consensus::AppendReply{5, 0, 9}}, net.none);
  REQUIRE(net.wait([&] { return !net.inboxes[2].messages.empty(); }));

  io::Network& silent = net.fabric.plug_in(7, "10.0.0.4:4");
  const auto id = must(silent.connect({.host = "10.0.0.1", .port = 1}));
  const std::string beginning = "\x16\x03\x01\x02";
  bool began = false;
  bool ended = false;
  const bool in_time = net.wait(
      [&] {
        for (const io::NetworkEvent& event : silent.poll()) {
          began |= event.kind == io::NetworkEventKind::connected;
          ended |= event.kind == io::NetworkEventKind::closed;
          if (event.kind == io::NetworkEventKind::connected) silent.send(id, std::as_bytes(std::span(beginning)));
        }
        return ended;
      },
      21'000);
  CHECK(began);
  CHECK(in_time);
  CHECK(net.all_connected());
}

struct LatestBatch final : BatchSource {
  Result<BatchView> batch(consensus::Index, const consensus::Entry&) override { return owned.view(); }
  OwnedBatch owned;
};

TEST_CASE("a batch's buffer may be overwritten as soon as it is sent, also to a stalled peer") {
  const ScratchDirectory scratch;
  const io::TlsCredentials credentials = testing::TestAuthority(scratch.path(), "authority").credentials("member");
  for (std::uint64_t seed = 1; seed <= 4; ++seed) {
    CAPTURE(seed);
    Simulated net(seed, seed % 2 == 0 ? &credentials : nullptr);
    REQUIRE(net.wait([&] { return net.all_connected(); }));
    net.fabric.set_window_bytes(100'000);
    BatchMaker maker(seed);
    LatestBatch source;
    std::deque<consensus::Message> expected;
    int direct_sends = 0;
    for (consensus::Index previous = 0; previous != 80; ++previous) {
      if (previous == 60) net.fabric.cut(0, 1);
      source.owned = previous % 25 == 20 ? maker.make({300'000}) : maker.make_random(4, 8000);
      const consensus::AppendRequest request{1, previous, 1, 0, {must(entry_of(1, source.owned.view()))}};
      const std::uint64_t bytes_before = net.fabric.bytes();
      net.meshes[0]->send({2, request}, source);
      if (net.fabric.bytes() != bytes_before) ++direct_sends;
      std::ranges::fill(source.owned.buffer.span(), std::byte{0xee});
      expected.push_back({1, request});
      for (consensus::Index polls = previous % 4; polls != 0; --polls) net.poll_once();
    }
    net.fabric.heal();
    // The inbox verifies the digest of each payload.
    REQUIRE(net.wait([&] { return net.inboxes[1].messages.size() == expected.size(); }));
    CHECK(net.inboxes[1].messages == expected);
    CHECK(direct_sends > 10);
  }
}

TEST_CASE("keepalives preserve idle connections and partitioned connections time out") {
  Simulated net(3);
  REQUIRE(net.wait([&] { return net.all_connected(); }));
  const std::uint64_t before = net.fabric.bytes();
  for (int poll_once = 0; poll_once < 50'000; ++poll_once) {
    net.poll_once();
    REQUIRE(net.all_connected());
  }
  CHECK(net.fabric.bytes() - before < 10'000);  // Keepalive traffic is small.
  net.fabric.cut(0, 1);
  REQUIRE(net.wait([&] { return !net.meshes[1]->is_connected(1); }, 11'000));
  net.fabric.heal();
  CHECK(net.wait([&] { return net.all_connected(); }));
}

TEST_CASE("a leader that accepts each dial and closes it is not gone, until its host refuses them") {
  Simulated net(3);
  REQUIRE(net.wait([&] { return net.all_connected(); }));
  for (const auto& mesh : net.meshes) mesh->set_local_state({.leader = 2});
  net.wait([] { return false; }, 1500);

  net.stop(1);
  io::Network& leader = net.fabric.plug_in(1, "10.0.0.2:2");
  std::size_t evictions = 0;
  const auto evict_handshakes = [&] {
    for (const io::NetworkEvent& event : leader.poll()) {
      if (event.kind == io::NetworkEventKind::accepted) ++evictions;
      if (event.kind == io::NetworkEventKind::received) leader.close(event.connection);
    }
    return false;
  };
  net.wait(evict_handshakes, 10'000);
  CHECK(evictions >= 10);
  CHECK(evictions <= 40);
  CHECK(net.inboxes[0].gone_leaders.empty());
  CHECK(net.inboxes[2].gone_leaders.empty());

  net.fabric.unplug(1);
  CHECK(net.wait([&] { return !net.inboxes[0].gone_leaders.empty() && !net.inboxes[2].gone_leaders.empty(); }, 2500));
}

TEST_CASE("unauthenticated connections are limited and do not lock out members") {
  Simulated net(5);
  net.stop(2);
  io::Network& outside = net.fabric.plug_in(3, "10.0.0.4:4");
  std::size_t closed = 0;
  const auto iterations = [&](int count) {
    for (; count > 0; --count, net.poll_once())
      for (const io::NetworkEvent& event : outside.poll()) closed += event.kind == io::NetworkEventKind::closed ? 1 : 0;
  };
  for (int i = 0; i < 200; ++i) {
    REQUIRE(outside.connect({.host = "10.0.0.1", .port = 1}));
    iterations(1);
  }
  iterations(5'000);  // Stop before the handshake timeout, which would close the remaining connections.
  CHECK(closed == 200 - PeerMesh::max_unauthenticated);
  net.start(2);
  CHECK(net.wait([&] { return net.all_connected(); }));
}

TEST_CASE("a peer is disconnected after a protocol violation and can reconnect") {
  Simulated net(4);
  REQUIRE(net.wait([&] { return net.all_connected(); }));
  net.inboxes[1].valid = false;
  net.meshes[0]->send({2, consensus::AppendReply{5, 0, 9}}, net.none);
  REQUIRE(net.wait([&] { return !net.meshes[1]->is_connected(1); }));
  net.inboxes[1].valid = true;
  CHECK(net.wait([&] { return net.all_connected(); }));
}

TEST_CASE("peer and client connections share one event loop over real sockets") {
  std::array<std::unique_ptr<io::Reactor>, 3> reactors;
  std::array<std::unique_ptr<io::NetworkSplit>, 3> splits;
  std::array<io::Endpoint, 3> at;
  for (std::size_t i = 0; i < 3; ++i) {
    auto made = must(io::make_reactor(io::Backend::automatic));
    reactors[i] = std::move(made);
    splits[i] = std::make_unique<io::NetworkSplit>(reactors[i]->network());
    REQUIRE(splits[i]->first().listen({}));
    auto bound = must(splits[i]->second().listen({}));
    at[i] = bound;
  }
  std::array<std::unique_ptr<PeerMesh>, 3> meshes;
  for (std::size_t i = 0; i < 3; ++i)
    meshes[i] = std::make_unique<PeerMesh>(splits[i]->second(), options_of(i + 1, at));
  std::array<Inbox, 3> inboxes;
  SystemClock clock;
  NoBatches none;
  const std::int64_t until_ns = clock.steady_ns() + 30'000'000'000;
  const auto wait = [&](auto holds) {
    while (!holds() && clock.steady_ns() < until_ns) {
      for (std::size_t i = 0; i < 3; ++i) {
        reactors[i]->run_once();
        CHECK(splits[i]->first().poll().empty());
        meshes[i]->poll({.real_ns = 0, .steady_ns = clock.steady_ns()}, inboxes[i]);
        meshes[i]->flush();
      }
    }
    return holds();
  };
  REQUIRE(wait([&] { return meshes[0]->is_connected(2) && meshes[0]->is_connected(3) && meshes[2]->is_connected(2); }));
  meshes[2]->send({1, consensus::ElectNow{5, 7, 4}}, none);
  REQUIRE(wait([&] { return !inboxes[0].messages.empty(); }));
  CHECK(inboxes[0].messages.front() == consensus::Message{3, consensus::ElectNow{5, 7, 4}});
}

std::vector<PeerAddress> peers_of(consensus::NodeId self, std::initializer_list<consensus::NodeId> members) {
  std::vector<PeerAddress> peers;
  for (const consensus::NodeId node : members)
    if (node != self)
      peers.push_back({node, {.host = "10.0.0." + std::to_string(node), .port = static_cast<std::uint16_t>(node)}});
  return peers;
}

TEST_CASE("a removed member is notified, also after a restart, and is no longer dialed") {
  Simulated net(3);
  REQUIRE(net.wait([&] { return net.all_connected(); }));
  for (consensus::NodeId node : {1U, 2U}) net.meshes[node - 1]->set_peers(peers_of(node, {1, 2}), {{3, 77}});
  REQUIRE(net.wait([&] { return net.inboxes[2].removals.size() >= 2; }));
  CHECK(net.inboxes[2].removals.front().second == 77);
  REQUIRE(net.wait([&] { return !net.meshes[2]->is_connected(1) && !net.meshes[2]->is_connected(2); }));
  CHECK(net.meshes[0]->is_connected(2));
  net.inboxes[2].removals.clear();
  net.wait([] { return false; }, 30'000);
  CHECK(net.inboxes[2].removals.empty());  // No peer dials the removed member.
  net.stop(2);
  net.start(2);
  net.meshes[2]->set_local_state({.is_empty = false, .has_leader_contact = false});
  REQUIRE(net.wait([&] { return !net.inboxes[2].removals.empty(); }));
  CHECK_FALSE(net.meshes[0]->is_connected(3));
}

TEST_CASE("a node can connect only after it becomes a member") {
  Simulated net(4);
  for (consensus::NodeId node : {1U, 2U}) net.meshes[node - 1]->set_peers(peers_of(node, {1, 2}), {});
  CHECK_FALSE(net.wait([&] { return net.meshes[2]->is_connected(1) || net.meshes[2]->is_connected(2); }, 20'000));
  CHECK(net.inboxes[2].removals.empty());
  for (consensus::NodeId node : {1U, 2U}) net.meshes[node - 1]->set_peers(peers_of(node, {1, 2, 3}), {});
  CHECK(net.wait([&] { return net.all_connected(); }));
}

TEST_CASE("a node without a leader accepts a leader that is missing from its membership") {
  Simulated net(5);
  net.meshes[0]->set_peers(peers_of(1, {1, 2}), {});
  net.meshes[2]->set_local_state({.is_empty = false, .has_leader_contact = false, .leads = true});
  CHECK_FALSE(net.wait([&] { return net.meshes[2]->is_connected(1); }, 20'000));
  net.meshes[0]->set_local_state({.is_empty = false, .has_leader_contact = false});
  REQUIRE(net.wait([&] { return net.meshes[2]->is_connected(1) && net.meshes[0]->is_connected(3); }));
  net.meshes[2]->send({1, consensus::AppendReply{5, 0, 9}}, net.none);
  REQUIRE(net.wait([&] { return !net.inboxes[0].messages.empty(); }));
  CHECK(net.inboxes[0].messages.front() == consensus::Message{3, consensus::AppendReply{5, 0, 9}});
  net.meshes[0]->set_peers(peers_of(1, {1, 2, 3}), {});
  CHECK(net.meshes[0]->is_connected(3));
}

TEST_CASE("a node with an empty log may connect as a learner but not as a voter") {
  Simulated net(6);
  net.stop(2);
  net.start(2);
  net.meshes[2]->set_local_state({.is_empty = true, .has_leader_contact = false});
  CHECK_FALSE(net.wait([&] { return net.meshes[2]->is_connected(1) || net.meshes[2]->is_connected(2); }, 20'000));
  for (consensus::NodeId node : {1U, 2U}) {
    auto peers = peers_of(node, {1, 2, 3});
    peers.back().is_voter = false;
    net.meshes[node - 1]->set_peers(std::move(peers), {});
  }
  CHECK(net.wait([&] { return net.all_connected(); }));
}

TEST_CASE("each handshake reports whether the peer stores the log without applying it") {
  Simulated net(7);
  net.meshes[1]->set_local_state({.is_log_only = true});
  REQUIRE(net.wait([&] { return net.all_connected(); }));
  CHECK(net.inboxes[0].log_only == std::map<consensus::NodeId, bool>{{2, true}, {3, false}});
  CHECK(net.inboxes[2].log_only == std::map<consensus::NodeId, bool>{{1, false}, {2, true}});
  net.stop(1);
  net.start(1);
  REQUIRE(net.wait([&] { return !net.inboxes[0].log_only.at(2) && !net.inboxes[2].log_only.at(2); }));
}

}  // namespace lockstep::peer_mesh_test
