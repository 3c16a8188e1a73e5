// SPDX-License-Identifier: Apache-2.0
// Tests that a slow leader is replaced, that members report their health correctly, and that a member notices lost
// batches.
#include <doctest/doctest.h>

#include "cluster/membership/membership_history.hpp"
#include "runtime/testing/perimeter_fixture.hpp"
#include "tests/simulation/cluster_checks.hpp"

namespace lockstep::member_health_test {

using namespace lockstep::testing;
using Pace = SimulatedMembers::Pace;

constexpr std::int64_t election_ns = 150'000'000;

struct Fixture {
  Fixture() {
    REQUIRE(serves(20 * election_ns));
    leader = *members.leader();
    second = (leader + 1) % 3;
    third = (leader + 2) % 3;
    run_for(election_ns);
    for (std::uint32_t i = 0; i < 3; ++i) REQUIRE(not_ready(i) == "");
  }
  bool run_until(const std::function<bool()>& holds, std::int64_t limit_ns) {
    return members.wait(
        [&] {
          if (++steps % 16 == 0) clients.act();
          return holds();
        },
        limit_ns);
  }
  void run_for(std::int64_t duration_ns) {
    run_until([] { return false; }, duration_ns);
  }
  bool serves(std::int64_t limit_ns) {
    return run_until([this, before = clients.replied()] { return clients.replied() > before + 40; }, limit_ns);
  }
  std::string not_ready(std::uint32_t member) { return members.at(member).node().health().why_failing(ready_check); }
  void kill(std::uint32_t member) { clients.kill(member); }
  /// Commits batches without `second`, and then gives `third` an outdated disk. The two must not elect a leader.
  void check_loss_is_detected(MemoryDisk outdated) {
    kill(second);
    REQUIRE(serves(20 * election_ns));
    kill(leader);
    kill(third);
    members.replace_disk(third, std::move(outdated));
    members.start(second);
    members.start(third);
    CHECK_FALSE(members.wait([&] { return members.leader().has_value(); }, 10 * election_ns));
    CHECK(not_ready(third) == "the node has lost acknowledged batches");
    members.start(leader);
    heal_and_check();
  }
  void heal_and_check() {
    members.fabric().heal();
    for (std::uint32_t i = 0; i < 3; ++i) {
      members.set_disk(i, Pace::normal);
      members.pause(i, 0);
      members.pause_executors(i, 0);
    }
    check_convergence(members, clients);
    CHECK_MESSAGE(members.wait([&] { return (not_ready(0) + not_ready(1) + not_ready(2)).empty(); }),
                  members.describe());
  }

  SimulatedMembers members{application<bank::Branch>(), 3, 1};
  TestClients clients{members, 2, 1};
  std::uint64_t steps = 0;
  std::uint32_t leader = 0, second = 0, third = 0;
};

TEST_CASE_FIXTURE(Fixture,
                  "growing state never takes a member to its memory limit, and no request is lost or repeated") {
  std::uint32_t smallest = leader;
  SUBCASE("the leader has the least memory") {}
  SUBCASE("a follower has the least memory") {
    smallest = second;
  }
  std::uint64_t limit_bytes = 400 << 20;
  const auto used_bytes = [this, before = clients.replied()] {
    return (300 << 20) + (clients.replied() - before) * (64 << 10);
  };
  members.set_memory(
      [&](std::uint32_t member) { return MemoryUse{used_bytes(), member == smallest ? limit_bytes : 1 << 30}; });
  members.wait([] { return false; }, 1'300'000'000);  // A member with unlimited memory measures once a second.
  const auto is_killed = [&] { return used_bytes() >= limit_bytes; };
  while (serves(4 * election_ns)) REQUIRE_FALSE(is_killed());
  CHECK(used_bytes() >= 318 << 20);
  CHECK(not_ready(smallest) == "");

  const std::uint64_t replied = clients.replied();
  kill(leader);
  REQUIRE(members.start(leader));
  run_for(8 * election_ns);
  REQUIRE(members.leader());
  CHECK(clients.replied() == replied);

  limit_bytes = 1 << 30;
  CHECK(serves(20 * election_ns));
  heal_and_check();
  members.set_memory({});
}

TEST_CASE_FIXTURE(Fixture, "requests resume when the follower whose memory is full stops") {
  members.set_memory(
      [&](std::uint32_t member) { return member == second ? MemoryUse{390 << 20, 400 << 20} : MemoryUse{}; });
  members.wait([] { return false; }, 1'300'000'000);
  CHECK_FALSE(serves(2 * election_ns));
  kill(second);
  CHECK(serves(20 * election_ns));
}

TEST_CASE_FIXTURE(Fixture, "a leader that makes no progress is replaced and reports why") {
  std::string reason = "no working leader is known";
  SUBCASE("frozen disk") {
    members.set_disk(leader, Pace::stopped);
    reason = "the disk has stalled";
  }
  SUBCASE("slow disk") {
    members.set_disk(leader, Pace::very_slow);
    reason = "";
  }
  SUBCASE("stuck executor") {
    members.pause_executors(leader, 100 * election_ns);
    reason = "the executors have stalled";
  }
  SUBCASE("stuck replicator") {
    members.pause(leader, 100 * election_ns);
    reason = "replication is not running, so the status is out of date";
  }
  SUBCASE("cannot send") {
    members.fabric().cut(leader, second);
    members.fabric().cut(leader, third);
  }
  SUBCASE("cannot receive") {
    members.fabric().cut(second, leader);
    members.fabric().cut(third, leader);
  }
  REQUIRE_MESSAGE(run_until([&] { return members.leader().value_or(leader) != leader; }, 7 * election_ns),
                  members.describe());
  CHECK(serves(3 * election_ns));
  CHECK_MESSAGE(members.wait([&] { return not_ready(leader) == reason; }, 20 * election_ns), not_ready(leader));
  CHECK(members.at(leader).node().health().why_failing(live_check) == "");
  CHECK(not_ready(second) == "");
  heal_and_check();
}

TEST_CASE_FIXTURE(Fixture, "a leader keeps leading if no quorum would be faster without it") {
  const consensus::Term term = members.status(leader)->term;
  std::string reason;
  SUBCASE("all disks are slow") {
    for (std::uint32_t i = 0; i < 3; ++i) members.set_disk(i, Pace::very_slow);
  }
  SUBCASE("two disks are slow") {
    members.set_disk(leader, Pace::very_slow);
    members.set_disk(second, Pace::very_slow);
  }
  SUBCASE("a long batch takes half as long again on the leader") {
    for (std::uint32_t i = 0; i < 3; ++i) members.pause_executors(i, (i == leader ? 12 : 8) * election_ns);
  }
  SUBCASE("the followers' disks are frozen") {
    members.set_disk(second, Pace::stopped);
    members.set_disk(third, Pace::stopped);
    reason = "the leader has not heard from a quorum of working voters recently";
  }
  run_for(15 * election_ns);
  CHECK(members.status(leader)->term == term);
  CHECK(not_ready(leader) == reason);
  heal_and_check();
}

/// Every member needs three election timeouts for its next batches, as with a slow handler.
struct SlowHandlers : Fixture {
  static constexpr std::int64_t handler_ns = 3 * election_ns;

  SlowHandlers() { members.set_idling(SimulatedMembers::Idling::sleep); }
  void begin_handler() {
    for (std::uint32_t i = 0; i < 3; ++i) members.pause_executors(i, handler_ns);
  }
};

TEST_CASE_FIXTURE(SlowHandlers, "slow handlers let batches grow, and neither cause an election nor end a session") {
  FakeNetwork& network = members.at(leader).network();
  io::ConnectionId connection = network.connect();
  client::Session session;
  session.set_expiry_ms(300);
  session.prepare_request({});
  session.on_connected();
  const auto keep_session = [&] {
    const client::Instant now{std::chrono::nanoseconds(members.clock().steady_ns())};
    read_all(session, network, connection, now, [](const client::Response&) {});
    if (now >= session.heartbeat_deadline()) session.send_heartbeat(now);
    if (!session.is_connected()) {
      if (network.is_open(connection)) network.client_closes(connection);
      connection = network.connect();
      session.on_connected();
    }
    write_all(session, network, connection, now);
    return session.id();
  };
  REQUIRE(run_until([&] { return keep_session() != 0; }, election_ns));
  const std::uint64_t session_id = session.id();
  const auto loses_session = [&] { return keep_session() != session_id; };
  const consensus::Term term = members.status(leader)->term;

  for (int handler = 0; handler != 6; ++handler) {
    begin_handler();
    REQUIRE_FALSE(run_until(loses_session, handler_ns));
    // The sequencer may add an idle checkpoint.
    const consensus::Status status = *members.status(leader);
    CHECK(status.last_index - status.applied_index <= members.at(leader).config().seal_depth + 1);

    REQUIRE_FALSE(run_until(loses_session, 300'000));
  }

  CHECK_FALSE(run_until(loses_session, handler_ns));
  CHECK(members.status(leader)->term == term);
  heal_and_check();
}

TEST_CASE_FIXTURE(SlowHandlers, "a leader whose open batch waits for a slow handler hands over and stops") {
  begin_handler();
  run_for(election_ns);

  const auto has_handed_over = [&] {
    static_cast<void>(members.poll_shutdown(leader));
    return members.status(leader)->role == consensus::Role::follower;
  };
  CHECK(run_until(has_handed_over, handler_ns));
  REQUIRE(run_until([&] { return members.poll_shutdown(leader); }, handler_ns));

  clients.on_member_crash(leader);
  members.stop(leader);
  members.start(leader);
  heal_and_check();
}

TEST_CASE_FIXTURE(Fixture, "a far follower keeps up, gets each byte once and completes the quorum promptly") {
  constexpr std::int64_t round_trip_ns = 80'000'000;
  PeerFabric& fabric = members.fabric();
  const auto lag = [&] {
    const consensus::Index last = members.status(leader)->last_index;  // The follower's status may be more recent.
    return last - std::min(last, members.status(third)->durable_index);
  };
  fabric.set_link(leader, second, {});
  run_for(10 * election_ns);
  const std::uint64_t bytes_per_second = fabric.bytes_sent(leader, second) * 1'000'000'000 / (10 * election_ns);
  PeerFabric::Link link{.one_way_ns = round_trip_ns / 2};
  SUBCASE("ample bandwidth") {}
  SUBCASE("the writes fill 70% of the link") {
    link.bytes_per_second = bytes_per_second * 10 / 7;
  }
  fabric.set_link(leader, third, link);
  const std::uint64_t near_bytes = fabric.bytes_sent(leader, second);
  const consensus::Index first = members.status(leader)->commit_index;
  std::uint64_t largest_lag = 0;
  run_until(
      [&] {
        largest_lag = std::max(largest_lag, lag());
        return false;
      },
      50 * round_trip_ns);
  const std::uint64_t batches_per_round_trip = (members.status(leader)->commit_index - first) / 50;
  REQUIRE(batches_per_round_trip > 16);  // More than a follower has buffers.
  CHECK(largest_lag < 2 * batches_per_round_trip);
  CHECK(fabric.bytes_sent(leader, third) < (fabric.bytes_sent(leader, second) - near_bytes) * 105 / 100);
  CHECK(not_ready(third) == "");

  kill(second);
  const consensus::Index last = members.status(leader)->last_index;
  CHECK(run_until([&] { return members.status(leader)->commit_index > last; }, 10 * round_trip_ns));
  members.start(second);
  fabric.reset_links();
  heal_and_check();
}

TEST_CASE_FIXTURE(Fixture, "a follower whose batches wait for its executors does not blame its disk") {
  members.pause_executors(third, 100 * election_ns);
  run_for(20 * election_ns);
  CHECK(not_ready(third) == "the executors have stalled");
  heal_and_check();
}

TEST_CASE_FIXTURE(Fixture, "a follower whose link cannot carry the load is not ready until it has caught up") {
  members.fabric().set_link(leader, second, {});
  run_for(10 * election_ns);
  const std::uint64_t bytes_per_second =
      members.fabric().bytes_sent(leader, second) * 1'000'000'000 / (10 * election_ns);
  members.fabric().set_link(leader, third, {.bytes_per_second = bytes_per_second * 6 / 10});
  CHECK(run_until([&] { return not_ready(third) == cluster::behind_problem; }, 100 * election_ns));
  CHECK(not_ready(leader) + not_ready(second) == "");
  members.fabric().reset_links();
  heal_and_check();
}

TEST_CASE_FIXTURE(Fixture, "a returning member passes no probe until it has what had committed before its start") {
  kill(third);
  REQUIRE(clients.await_replies(3000));
  const consensus::Index committed = members.status(leader)->commit_index;
  SUBCASE("under the same leader") {}
  SUBCASE("under a leader that has never seen it") {
    kill(leader);
    members.start(leader);
    REQUIRE(serves(20 * election_ns));
  }

  members.start(third);
  members.set_disk(third, Pace::very_slow);
  const auto counts = [&] { return members.at(third).node().health().first_failing(quorum_check) == nullptr; };
  REQUIRE_MESSAGE(members.wait(counts), members.describe());
  CHECK(members.status(third)->durable_index >= committed);
  heal_and_check();
}

TEST_CASE_FIXTURE(Fixture, "a member that wakes from a pause is not ready on the reports that have waited for it") {
  members.pause(third, 20 * election_ns);
  run_for(19 * election_ns);
  for (const std::uint32_t member : {leader, second}) members.pause(member, 20 * election_ns);

  CHECK_FALSE(members.wait([&] { return not_ready(third).empty(); }, 10 * election_ns));
  heal_and_check();
}

TEST_CASE_FIXTURE(Fixture, "a member that starts without a leader is live, but not ready") {
  for (const std::uint32_t member : {leader, second, third}) kill(member);
  members.start(third);

  CHECK_FALSE(members.wait([&] { return not_ready(third).empty(); }, 10 * election_ns));
  CHECK(members.at(third).node().health().why_failing(live_check) == "");
}

TEST_CASE_FIXTURE(Fixture, "a voter that lost batches does not help to elect a member that lacks them") {
  MemoryDisk returning;
  SUBCASE("erased") {}
  SUBCASE("restored") {
    returning = members.at(third).disk().copy();
  }
  REQUIRE(serves(10 * election_ns));
  kill(third);  // On disconnect, the peers persist the last index that this member acknowledged.
  run_for(election_ns);
  members.start(third);
  check_loss_is_detected(std::move(returning));
  kill(*members.leader() == third ? second : *members.leader());
  CHECK(serves(20 * election_ns));
}

TEST_CASE_FIXTURE(Fixture, "a copy from an idle cluster is detected once its member has run again") {
  const auto idle = [&] { (void)members.wait([] { return false; }, 3 * election_ns); };
  idle();
  MemoryDisk copy = members.at(third).disk().copy();
  kill(third);
  members.start(third);
  idle();
  check_loss_is_detected(std::move(copy));
}

/// Erases a member that has answered a request. Returns true if its first connection then gets that reply again.
bool repeats_old_reply(bool repeats_connection_ids) {
  SimulatedMembers members(application<bank::Branch>(), 0, 1);
  members.before_starts([&](NodeConfig& config) {
    config.perimeters = 1;
    if (repeats_connection_ids) config.route_seed = 0;
  });
  members.found(3, 1);
  REQUIRE(members.wait([&] { return members.leader().has_value(); }));
  const std::uint32_t erased = *members.leader();

  const auto gets_reply = [&](const std::string& request) {
    FakeNetwork& network = members.at(erased).network();
    const io::ConnectionId connection = network.connect();
    network.client_sends(connection, request.empty() ? hello_frame({}) : hello_frame());
    members.wait([] { return false; }, request.empty() ? 0 : election_ns);  // The session opens.
    if (!request.empty()) network.client_sends(connection, request);

    const auto is_reply = [](const ReadFrame& each) { return each.header.kind == wire::FrameKind::reply; };
    const auto has_reply = [&] {
      const std::string input = network.client_reads(connection);
      return !input.empty() && std::ranges::any_of(frames_of(input), is_reply);
    };
    return members.wait(has_reply, 20 * election_ns);
  };
  MessageBuilder builder(1024);
  const std::span<const std::byte> deposit = builder.encode<bank::Deposit>(0U, 1);
  REQUIRE(gets_reply(frame({.kind = wire::FrameKind::request,
                            .request = 1,
                            .message_type = message_id<bank::Deposit>,
                            .actor_type = name_id(bank::Branch::name)},
                           {reinterpret_cast<const char*>(deposit.data()), deposit.size()})));

  REQUIRE(members.wait([&] { return members.all_caught_up(); }));
  members.kill(erased);
  members.replace_disk(erased, MemoryDisk());
  members.start(erased);
  const bool is_repeated = gets_reply("");
  REQUIRE(members.wait([&] { return members.all_caught_up(); }));
  return is_repeated;
}

TEST_CASE("an erased member does not send an old reply to a new connection") {
  CHECK_FALSE(repeats_old_reply(/*repeats_connection_ids=*/false));
  CHECK(repeats_old_reply(/*repeats_connection_ids=*/true));  // With that bug, the scenario gives a wrong reply.
}

TEST_CASE_FIXTURE(Fixture, "two erased members that still have bootstrap set do not elect each other") {
  for (const std::uint32_t member : {second, third, leader}) kill(member);
  for (const std::uint32_t member : {second, third}) {
    members.replace_disk(member, MemoryDisk());
    members.start(member);
  }
  const auto elects = [&] { return members.wait([&] { return members.leader().has_value(); }, 6 * election_ns); };
  CHECK_FALSE(elects());
  CHECK(not_ready(second) == "the node is waiting for all initial members to connect");
  members.start(leader);
  CHECK_FALSE(elects());
  CHECK(not_ready(second) == "the node has lost acknowledged batches");
  CHECK(members.violation() == "");
}

TEST_CASE_FIXTURE(Fixture, "the cluster recovers after more failed leaders than it has batch buffers") {
  kill(third);
  REQUIRE(serves(20 * election_ns));
  const std::uint32_t buffers = members.at(leader).config().batch_buffers;
  const consensus::Index committed = members.status(leader)->commit_index;
  members.isolate(leader);
  run_for(election_ns / 2);
  const auto restart_leader = [&] { kill(leader), members.start(leader), members.fabric().heal(); };
  for (std::uint32_t term = 0; term < buffers + 2; ++term) {
    restart_leader();
    REQUIRE_MESSAGE(members.wait([&] { return members.status(leader)->role == consensus::Role::leader; }),
                    members.describe());
    members.isolate(leader);
    REQUIRE(members.wait([&] { return members.status(leader)->durable_index == members.status(leader)->last_index; }));
  }
  REQUIRE(members.status(leader)->last_index > committed + buffers);
  restart_leader();
  SUBCASE("the no-ops commit") {
    REQUIRE_MESSAGE(serves(20 * election_ns), members.describe());
  }
  SUBCASE("the no-ops are truncated") {
    members.isolate(leader);
  }
  members.start(third);
  REQUIRE_MESSAGE(serves(20 * election_ns), members.describe());
  heal_and_check();
}

}  // namespace lockstep::member_health_test
