// SPDX-License-Identifier: Apache-2.0
// What a member's perimeter does with queries: which of them wait for a round (Leadership), and what becomes of them.
#include <doctest/doctest.h>

#include <algorithm>
#include <string>
#include <vector>

#include "runtime/testing/perimeter_fixture.hpp"

using namespace lockstep;
using namespace lockstep::testing;
using lockstep::wire::FrameKind;
using lockstep::wire::WireError;

namespace {

std::string query_frame(std::uint64_t request, std::uint8_t flags = 0) {
  return message_frame<GetBalance>(FrameKind::query, request, 6, payload_of<GetBalance>(std::uint64_t{6}), flags);
}

/// A member's perimeter, and a client without a session that has been greeted.
struct MemberFixture {
  explicit MemberFixture(bool leads) {
    leadership.stamping = leads;
    leadership.leader = 3;
    asker = handshake_done();
  }
  io::ConnectionId handshake_done() {
    const io::ConnectionId client = fixture.network.connect();
    fixture.network.client_sends(client, hello_frame(wire::Hello{}));
    fixture.iterations(2);
    CHECK(fixture.read(client).size() == 1);
    return client;
  }
  void send(const std::string& frames) {
    fixture.network.client_sends(asker, frames);
    fixture.iterations(2);
  }
  /// The round that the replicator would begin now has a majority's yes.
  void pass_round() { leadership.reads.passed = ++leadership.reads.begun; }

  Leadership leadership;
  PerimeterFixture fixture{{.leadership = &leadership}};
  io::ConnectionId asker{};
};

}  // namespace

TEST_CASE("a leader's query goes to its executor when a round has passed that began after it came") {
  MemberFixture member(true);
  ReadRounds& reads = member.leadership.reads;
  ++reads.begun;  // under way when the first comes
  member.send(query_frame(1));
  CHECK(reads.wanted == 2);
  reads.passed = 1;
  member.fixture.iterations(2);
  CHECK(member.fixture.execute_queries() == 0);
  ++reads.begun;
  member.send(query_frame(2) + query_frame(3));
  CHECK(reads.wanted == 3);
  reads.passed = 2;
  member.fixture.iterations(2);
  CHECK(member.fixture.execute_queries() == 1);
  member.pass_round();
  member.fixture.iterations(2);
  CHECK(member.fixture.execute_queries() == 2);
  member.fixture.iterations(2);
  const auto read = member.fixture.read(member.asker);
  REQUIRE(read.size() == 3);
  for (std::uint64_t i = 0; i < 3; ++i) CHECK(read[i].header.request == i + 1);
}

TEST_CASE("a query that may be stale is answered at once, whoever leads, and another sends its client to the leader") {
  for (const bool leads : {true, false}) {
    CAPTURE(leads);
    MemberFixture member(leads);
    member.send(query_frame(1, wire::flag_stale));
    CHECK(member.fixture.execute_queries() == 1);
    member.fixture.iterations(2);
    CHECK(member.fixture.read(member.asker).size() == 1);
  }
  MemberFixture follower(false);
  follower.send(query_frame(1));
  follower.fixture.turn();
  CHECK(follower.fixture.execute_queries() == 0);
  const auto read = follower.fixture.read(follower.asker);
  REQUIRE(read.size() == 1);
  CHECK(read[0].error().code == WireError::not_leader);
  CHECK(read[0].error().detail == 3);
  CHECK_FALSE(follower.fixture.network.is_open(follower.asker));
}

TEST_CASE("when leadership is lost, who waits for a query's answer is sent away, and the query is never run") {
  MemberFixture member(true);
  const auto idle = member.handshake_done();
  member.send(query_frame(1));
  member.leadership.stamping = false;
  member.fixture.iterations(3);
  const auto read = member.fixture.read(member.asker);
  REQUIRE(read.size() == 1);
  CHECK(read[0].error().code == WireError::not_leader);
  CHECK_FALSE(member.fixture.network.is_open(member.asker));
  CHECK(member.fixture.network.is_open(idle));
  member.leadership.stamping = true;
  member.pass_round();
  member.fixture.iterations(3);
  CHECK(member.fixture.execute_queries() == 0);
}

TEST_CASE("as many queries wait as there is room for; who sends more is not read until a round has passed") {
  MemberFixture member(true);
  constexpr std::uint64_t each = 1000;  // of some 80 bytes, in 256 KiB for all
  std::string frames;
  for (std::uint64_t request = 1; request <= each; ++request) frames += query_frame(request);
  std::vector<io::ConnectionId> askers{member.asker};
  while (askers.size() < 4) askers.push_back(member.handshake_done());
  for (const io::ConnectionId asker : askers) member.fixture.network.client_sends(asker, frames);
  member.fixture.iterations(5);
  CHECK(std::ranges::count_if(askers, [&](auto id) { return member.fixture.network.is_paused(id); }) == 1);
  std::uint64_t replied = 0;
  for (int iterations = 0; iterations < 10; ++iterations) {
    member.pass_round();
    member.fixture.iterations(2);
    replied += static_cast<std::uint64_t>(member.fixture.execute_queries());
  }
  CHECK(replied == each * askers.size());
}
