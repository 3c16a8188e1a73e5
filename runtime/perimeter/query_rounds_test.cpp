// SPDX-License-Identifier: Apache-2.0
// Tests that linearizable queries wait for a ReadIndex round.
#include <doctest/doctest.h>

#include <algorithm>
#include <string>
#include <vector>

#include "runtime/testing/perimeter_fixture.hpp"

namespace lockstep::query_rounds_test {

using namespace lockstep::testing;
using lockstep::wire::WireError;

/// Raises the shared limit on in-flight requests, so that a few new clients can fill the query queue.
Perimeter::Options without_windows() {
  Perimeter::Options options;
  options.shares.shared_in_flight = 4096;
  return options;
}

/// The client I/O layer of a cluster member, with one connected client that has no session.
struct MemberFixture {
  explicit MemberFixture(bool leads) {
    leadership.sequencing = leads;
    leadership.leader = 3;
    reader = connect_client();
  }
  io::ConnectionId connect_client() {
    const io::ConnectionId client = fixture.network.connect();
    fixture.send_and_poll(client, hello_frame(wire::Hello{}), 2);
    CHECK(fixture.read(client).size() == 1);
    return client;
  }
  void send(const std::string& frames) { fixture.send_and_poll(reader, frames, 2); }
  /// Starts the next ReadIndex round and simulates its confirmation by a quorum.
  void pass_round() {
    leadership.reads.begin();
    leadership.reads.pass();
  }

  Leadership leadership;
  PerimeterFixture fixture{{.perimeter = without_windows(), .leadership = &leadership}};
  io::ConnectionId reader{};
};

TEST_CASE("a query waits for a ReadIndex round that started after its arrival") {
  MemberFixture member(true);
  ReadRounds& reads = member.leadership.reads;
  reads.begin();  // This round starts before the first query arrives.
  member.send(query_frame(1));
  CHECK(reads.wanted() == 2);
  reads.pass();
  member.fixture.poll_times(2);
  CHECK(member.fixture.execute_queries() == 0);
  reads.begin();
  member.send(query_frame(2) + query_frame(3));
  CHECK(reads.wanted() == 3);
  reads.pass();
  member.fixture.poll_times(2);
  CHECK(member.fixture.execute_queries() == 1);
  member.pass_round();
  member.fixture.poll_times(2);
  CHECK(member.fixture.execute_queries() == 2);
  member.fixture.poll_times(2);
  const auto read = member.fixture.read(member.reader);
  REQUIRE(read.size() == 3);
  for (std::uint64_t i = 0; i < 3; ++i) CHECK(read[i].header.request == i + 1);
}

TEST_CASE("any member serves stale queries, and a follower redirects linearizable queries") {
  for (const bool leads : {true, false}) {
    CAPTURE(leads);
    MemberFixture member(leads);
    member.send(query_frame(1, wire::flag_stale));
    CHECK(member.fixture.execute_queries() == 1);
    member.fixture.poll_times(2);
    CHECK(member.fixture.read(member.reader).size() == 1);
  }
  MemberFixture follower(false);
  follower.send(query_frame(1));
  follower.fixture.poll();
  CHECK(follower.fixture.execute_queries() == 0);
  const auto read = follower.fixture.read(follower.reader);
  REQUIRE(read.size() == 1);
  CHECK(read[0].error().code == WireError::not_leader);
  CHECK(read[0].error().detail == 3);
  CHECK_FALSE(follower.fixture.network.is_open(follower.reader));
}

TEST_CASE("a perimeter is woken for a waiting query or a step-down, but not while it is idle") {
  MemberFixture member(true);
  member.fixture.poll_times(3);
  CHECK_FALSE(member.fixture.perimeter.may_have_work());
  SUBCASE("query") {
    member.send(query_frame(1));
  }
  SUBCASE("step-down") {
    member.leadership.step_down();
  }
  CHECK(member.fixture.perimeter.may_have_work());
}

TEST_CASE("losing leadership drops waiting queries and redirects their clients") {
  MemberFixture member(true);
  const auto idle = member.connect_client();
  member.send(query_frame(1));
  member.leadership.step_down();
  SUBCASE("the node stays a follower") {}
  SUBCASE("the node leads again before the perimeter runs") {
    member.leadership.sequencing = true;
  }
  member.fixture.poll_times(3);
  const auto read = member.fixture.read(member.reader);
  REQUIRE(read.size() == 1);
  CHECK(read[0].error().code == WireError::not_leader);
  CHECK_FALSE(member.fixture.network.is_open(member.reader));
  CHECK(member.fixture.network.is_open(idle));
  member.leadership.sequencing = true;
  member.pass_round();
  member.fixture.poll_times(3);
  CHECK(member.fixture.execute_queries() == 0);
}

TEST_CASE("a full query queue pauses clients until a ReadIndex round completes") {
  MemberFixture member(true);
  constexpr std::uint64_t each = 700;  // About 112 bytes per query; the shared queue holds 256 KiB.
  std::string frames;
  for (std::uint64_t request = 1; request <= each; ++request) frames += query_frame(request);
  std::vector<io::ConnectionId> readers{member.reader};
  while (readers.size() < 4) readers.push_back(member.connect_client());
  for (const io::ConnectionId reader : readers) member.fixture.network.client_sends(reader, frames);
  member.fixture.poll_times(5);
  CHECK(std::ranges::count_if(readers, [&](auto id) { return member.fixture.network.is_paused(id); }) == 1);
  std::uint64_t replied = 0;
  for (int iterations = 0; iterations < 10; ++iterations) {
    member.pass_round();
    member.fixture.poll_times(2);
    replied += static_cast<std::uint64_t>(member.fixture.execute_queries());
  }
  CHECK(replied == each * readers.size());
}

}  // namespace lockstep::query_rounds_test
