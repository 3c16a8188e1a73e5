// SPDX-License-Identifier: Apache-2.0
#include "cluster/transport/peer_channel.hpp"

#include <doctest/doctest.h>
#include <sys/stat.h>

#include <algorithm>
#include <fstream>
#include <random>
#include <string>

#include "base/testing/results.hpp"
#include "journal/testing/scratch_directory.hpp"

namespace lockstep::peer_channel_test {

using namespace lockstep::cluster;

PeerChannel::Self self_of(consensus::NodeId node) {
  PeerChannel::Self self;
  self.hello.cluster_id = {1, 2};
  self.hello.node = node;
  self.hello.application = 11;
  self.hello.schema_id = 12;
  self.hello.genesis = {3, 4};
  self.key = ClusterKey(32, std::byte{7});
  self.members = {1, 2, 3};
  self.max_body = 1 << 16;
  return self;
}

/// A dialer (node 1) connected to an acceptor (node 2).
struct Pair {
  explicit Pair(const PeerChannel::Self& one = self_of(1), const PeerChannel::Self& two = self_of(2),
                std::uint64_t seed = 1)
      : dialer_self(one), acceptor_self(two), random(seed) {
    std::uint8_t nonces[2][32];
    for (auto& nonce : nonces)
      for (std::uint8_t& byte : nonce) byte = static_cast<std::uint8_t>(random());
    dialer.emplace(dialer_self, PeerSide::dialer, nonces[0], consensus::NodeId{2});
    acceptor.emplace(acceptor_self, PeerSide::acceptor, nonces[1], consensus::NodeId{0});
  }
  /// Delivers both sides' output in random fragments until none is left.
  void pump() {
    while (!dialer->output().empty() || !acceptor->output().empty()) {
      carry(*dialer, *acceptor);
      carry(*acceptor, *dialer);
    }
  }
  void carry(PeerChannel& from, PeerChannel& to) {
    const std::string wire_bytes = std::exchange(from.output(), {});
    carried += wire_bytes;
    std::span<const std::byte> rest = std::as_bytes(std::span(wire_bytes));
    while (!rest.empty()) {
      const std::size_t piece = std::min<std::size_t>(rest.size(), 1 + random() % 50);
      for (auto part = rest.first(piece); !part.empty();) {
        part = part.subspan(to.take(part));
        if (to.frame())
          frames.emplace_back(to.frame()->kind, std::string(reinterpret_cast<const char*>(to.frame()->body.data()),
                                                            to.frame()->body.size()));
      }
      rest = rest.subspan(piece);
    }
  }

  PeerChannel::Self dialer_self;
  PeerChannel::Self acceptor_self;
  std::mt19937_64 random;
  std::optional<PeerChannel> dialer;
  std::optional<PeerChannel> acceptor;
  std::vector<std::pair<PeerFrameKind, std::string>> frames;
  std::string carried;
};

TEST_CASE("two members complete the handshake and exchange frames") {
  for (std::uint64_t seed = 1; seed <= 20; ++seed) {
    Pair pair(self_of(1), self_of(2), seed);
    pair.pump();
    REQUIRE(pair.dialer->is_open());
    REQUIRE(pair.acceptor->is_open());
    CHECK(pair.dialer->peer() == 2);
    CHECK(pair.acceptor->peer() == 1);
    const VoteReplyBody body{.term = seed, .granted = 1};
    write_frame(PeerFrameKind::vote_reply, object_bytes(body), pair.acceptor->output());
    write_frame(PeerFrameKind::elect_now, {}, pair.acceptor->output());
    pair.pump();
    REQUIRE(pair.frames.size() == 2);
    CHECK(pair.frames[0].first == PeerFrameKind::vote_reply);
    CHECK(pair.frames[0].second == std::string(reinterpret_cast<const char*>(&body), sizeof body));
    CHECK(pair.frames[1].second.empty());
  }
}

TEST_CASE("the handshake rejects incompatible peers and non-members") {
  const auto rejection = [](auto change) {
    PeerChannel::Self other = self_of(1);
    change(other);
    Pair pair(other);
    pair.pump();
    CHECK_FALSE(pair.acceptor->is_open());
    CHECK_FALSE(pair.dialer->is_open());
    return pair.acceptor->fault();
  };
  CHECK(rejection([](auto& self) { ++self.hello.cluster_id.low; }).find("another cluster") != std::string::npos);
  CHECK(rejection([](auto& self) { ++self.hello.magic; }).find("another cluster") != std::string::npos);
  CHECK(rejection([](auto& self) { ++self.hello.version; }).find("protocol version") != std::string::npos);
  CHECK(rejection([](auto& self) { self.hello.node = 9; }).find("node 9") != std::string::npos);
  CHECK(rejection([](auto& self) { self.hello.node = 2; }).find("node 2") != std::string::npos);
  CHECK(rejection([](auto& self) { ++self.hello.application; }).find("another program") != std::string::npos);
  CHECK(rejection([](auto& self) { ++self.hello.schema_id; }).find("another program") != std::string::npos);
  const std::string builds = rejection([](auto& self) { self.hello.build = {{0xab, 0xcd}}; });
  CHECK(builds.find("runs build abcd00000000, but this node runs 000000000000") != std::string::npos);
  CHECK(builds.find("upgrade = true") != std::string::npos);
  CHECK(rejection([](auto& self) { ++self.hello.genesis.low; }).find("another genesis") != std::string::npos);
  CHECK(rejection([](auto& self) { self.hello.batch_buffers = 8; }).contains("8 batch buffers"));
  CHECK(rejection([](auto& self) { self.hello.max_batch_bytes = 8192; }).contains("buffers of 8192 bytes"));
  CHECK(rejection([](auto& self) { self.key[31] = std::byte{8}; }).find("another cluster key") != std::string::npos);
}

TEST_CASE("different builds connect if either side enables upgrades") {
  for (const bool old_build_upgrades : {false, true}) {
    PeerChannel::Self old_build = self_of(1);
    PeerChannel::Self new_build = self_of(2);
    new_build.hello.build = {{0xab, 0xcd}};
    (old_build_upgrades ? old_build : new_build).hello.upgrades = 1;
    Pair pair(old_build, new_build);
    pair.pump();
    CHECK(pair.dialer->is_open());
    CHECK(pair.acceptor->is_open());
    CHECK(pair.dialer->build() == new_build.hello.build);
    CHECK(pair.acceptor->build() == BuildId{});
  }
}

TEST_CASE("a plaintext channel detects from the first bytes that the peer uses TLS") {
  for (const std::string_view wire_bytes :
       {std::string_view("\x16\x03\x01\x01", 4), std::string_view("\x15\x03\x03\0", 4)}) {
    Pair pair;
    for (PeerChannel* const channel : {&*pair.dialer, &*pair.acceptor}) {
      (void)channel->take(std::as_bytes(std::span(wire_bytes)));
      CHECK(channel->fault().find("peer uses TLS") != std::string::npos);
    }
  }
}

TEST_CASE("the build ID is nonzero and cached") {
  CHECK(own_build() != BuildId{});
  CHECK(&own_build() == &own_build());
  CHECK(own_build().text().size() == 12);
}

TEST_CASE("an unauthenticated peer receives nothing beyond the first handshake frame") {
  PeerChannel::Self incoming = self_of(1);
  incoming.key = ClusterKey(32, std::byte{9});
  Pair pair(incoming);
  pair.carry(*pair.dialer, *pair.acceptor);
  CHECK(pair.acceptor->output().size() == sizeof(PeerFrameHeader) + sizeof(PeerHello));
  pair.carry(*pair.acceptor, *pair.dialer);
  pair.carry(*pair.dialer, *pair.acceptor);
  CHECK(pair.acceptor->fault().find("another cluster key") != std::string::npos);
  CHECK(pair.acceptor->output().empty());

  PeerChannel::Self lost = self_of(1);
  ++lost.hello.cluster_id.low;
  Pair foreign(lost);
  foreign.carry(*foreign.dialer, *foreign.acceptor);
  CHECK(foreign.acceptor->output().empty());
}

TEST_CASE("a dialer rejects a peer with an unexpected node ID") {
  Pair pair(self_of(1), self_of(3));
  pair.pump();
  CHECK(pair.dialer->fault().find("unexpectedly identifies as node 3") != std::string::npos);
}

TEST_CASE("a handshake HMAC is valid for only one connection and direction") {
  const PeerHello one = self_of(1).hello;
  PeerHello two = self_of(2).hello;
  const ClusterKey key(32, std::byte{7});
  const PeerProof proof = prove(key, PeerSide::dialer, one, two);
  CHECK(is_equal(proof, prove(key, PeerSide::dialer, one, two)));
  CHECK_FALSE(is_equal(proof, prove(key, PeerSide::acceptor, one, two)));
  CHECK_FALSE(is_equal(proof, prove(key, PeerSide::dialer, two, one)));
  two.nonce[5] = 1;
  CHECK_FALSE(is_equal(proof, prove(key, PeerSide::dialer, one, two)));
}

TEST_CASE("out-of-order, oversized and corrupt frames fail the channel") {
  Pair early;
  write_frame(PeerFrameKind::elect_now, {}, early.dialer->output());
  early.carry(*early.dialer, *early.acceptor);
  CHECK(early.acceptor->fault() == "unexpected frame kind");

  Pair late;
  late.pump();
  write_frame(PeerFrameKind::proof, {}, late.dialer->output());
  late.pump();
  CHECK(late.acceptor->fault() == "unexpected frame kind");

  Pair large;
  write_frame(PeerFrameKind::hello, std::vector<std::byte>(2000), large.dialer->output());
  large.dialer->output().erase(0, sizeof(PeerFrameHeader) + sizeof(PeerHello));
  large.carry(*large.dialer, *large.acceptor);
  CHECK(large.acceptor->fault() == "invalid frame header");

  Pair corrupt;
  corrupt.pump();
  write_frame(PeerFrameKind::append_reply, object_bytes(AppendReplyBody{1, 2, 3}), corrupt.dialer->output());
  corrupt.dialer->output().back() ^= 1;
  corrupt.pump();
  CHECK(corrupt.acceptor->fault() == "frame checksum mismatch");
}

TEST_CASE("the cluster key file must be private and long enough") {
  const ScratchDirectory scratch;
  const std::string path = scratch.path() + "/key";
  const auto write = [&](const std::string& text, mode_t mode) {
    std::ofstream(path) << text;
    ::chmod(path.c_str(), mode);
  };
  CHECK(read_cluster_key(path).error().message.find(path) != std::string::npos);
  write("0123456789abcdef\n", 0600);
  CHECK(must(read_cluster_key(path)).size() == 16);
  write("0123456789abcdef", 0640);
  CHECK(read_cluster_key(path).error().message.find("chmod 600") != std::string::npos);
  write("0123456789abcde\n", 0600);
  CHECK(read_cluster_key(path).error().message.find("openssl rand") != std::string::npos);
}

}  // namespace lockstep::peer_channel_test
