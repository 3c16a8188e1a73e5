// SPDX-License-Identifier: Apache-2.0
// Scripted faults of linked groups. combined_simulation_test.cpp has the random ones.
#include "server/admin/admin_server.hpp"
#include "server/admin/node_status.hpp"
#include "tests/simulation/linked_groups.hpp"

namespace lockstep::link_simulation_test {

using namespace lockstep::linked_groups;

NodeStatus leader_status(SimulatedMembers& members) {
  const auto leader = members.leader();
  return leader ? must(decode_status(members.at(*leader).node().admin_handlers().status(true))) : NodeStatus{};
}

TEST_CASE("groups that are restored to one time conserve money, although their clocks differ") {
  const Seeds seeds = chosen_seeds(20);
  std::uint64_t with_open_calls = 0;
  for (const std::uint64_t seed : seeds) {
    CAPTURE(seed);
    LinkedGroups linked(seed, seed % 2 == 0 ? 40ms : -40ms);
    REQUIRE(linked.run_until([&] { return linked.relays[0]->relay.status(1).received_calls != 0; }));
    const std::int64_t start_ns = linked.groups[0].clock().real_ns();
    linked.run_for(500ms);
    const std::int64_t time_ns = start_ns + static_cast<std::int64_t>(linked.below(400'000'000));
    REQUIRE(linked.run_until([&] { return linked.groups[0].all_caught_up(); }));
    const MemoryDisk us = linked.leader_disk(0);
    REQUIRE(linked.run_until([&] { return linked.groups[1].all_caught_up(); }));
    const MemoryDisk eu = linked.leader_disk(1);
    // The relay keeps running, with its receipts and deliveries from the discarded history.
    linked.has_load = false;
    linked.stop_group(0);
    if (seed % 4 < 2) linked.run_for(500ms);
    linked.stop_group(1);
    linked.start_restored(0, us, time_ns);
    linked.start_restored(1, eu, time_ns);
    Totals restored;
    for (SimulatedMembers& members : linked.groups) linked.add_totals(members.at(0).disk().copy(), restored);
    with_open_calls += restored["open_calls"] != 0 ? 1U : 0U;
    linked.drain();
    REQUIRE_MESSAGE(linked.violation().empty(), linked.violation());
  }
  CHECK(with_open_calls > seeds.size() / 2);
}

TEST_CASE("a link stops if only one group is restored, and works again once both are") {
  for (const std::size_t restored : {0U, 1U}) {
    LinkedGroups linked(1, 0ms);
    REQUIRE(linked.run_until([&] { return linked.relays[0]->relay.status(1).received_calls > 20; }));
    const std::int64_t time_ns = linked.groups[0].clock().real_ns();
    linked.run_for(200ms);
    linked.drain();
    const MemoryDisk histories[] = {linked.leader_disk(0), linked.leader_disk(1)};
    const std::size_t other = 1 - restored;
    linked.stop_group(restored);
    linked.start_restored(restored, histories[restored], time_ns);
    linked.has_load = true;
    REQUIRE(linked.run_until([&] { return linked.relays[0]->count(Fault::diverged) == 2; }));
    linked.run_for(1s);
    CHECK(linked.relays[0]->count(Fault::diverged) == 2);

    linked.has_load = false;
    for (const std::size_t group : {restored, other}) linked.stop_group(group);
    for (const std::size_t group : {restored, other}) linked.start_restored(group, histories[group], time_ns);
    REQUIRE(linked.run_until([&] { return linked.relays[0]->count(Fault::none) == 4; }));
    linked.has_diverged = false;
    linked.drain();
    REQUIRE_MESSAGE(linked.violation().empty(), linked.violation());
  }
}

TEST_CASE("an operator resumes a link after one group was restored, and no call runs twice") {
  std::uint64_t in_doubt = 0;
  for (const std::uint64_t seed : chosen_seeds(6)) {
    CAPTURE(seed);
    LinkedGroups linked(seed, 0ms, 2);
    REQUIRE(linked.run_until([&] { return linked.relays[0]->relay.status(1).received_calls > 20; }));
    const std::int64_t time_ns = linked.groups[0].clock().real_ns();
    linked.run_for(100ms);
    REQUIRE(linked.run_until([&] { return linked.groups[1].all_caught_up(); }));
    const MemoryDisk history = linked.leader_disk(1);
    linked.relays[1]->paused_until = client::Instant::max();  // It may hold a delivery from the lost history.
    linked.stop_group(1);
    linked.start_restored(1, history, time_ns);
    const auto stopped_links = [&] {
      linked.run_for(10ms);
      return leader_status(linked.groups[0]).stopped_links.size() +
             leader_status(linked.groups[1]).stopped_links.size();
    };
    REQUIRE(linked.run_until([&] { return stopped_links() == 2; }));

    GroupClient clients[] = {{linked.groups[0], relay_token, 1}, {linked.groups[1], relay_token, 2}};
    int resumes_left = seed % 2 == 0 ? 1 : -1;  // The command is interrupted between the two groups.
    const auto group = [&](std::size_t index) {
      return LinkResumption::Group{group_names[index],
                                   [&, index](wire::FrameKind kind, const Address& to, std::uint32_t type,
                                              std::span<const std::byte> payload) -> ClientResult<Reply> {
                                     if (type == message_id<link::Resume> && resumes_left-- == 0)
                                       return std::unexpected(ClientError{});
                                     return linked.ask(clients[index], kind, to, type, payload);
                                   }};
    };
    LinkResumption resumption(group(0), group(1));
    REQUIRE(must(resumption.inspect()));
    CHECK_FALSE(resumption.doubts(0).lost_by_callee.empty());
    CHECK(resumption.doubts(0).lost_by_caller.size() == 0);
    CHECK(resumption.doubts(1).lost_by_caller.size() != 0);
    const std::size_t listed = resumption.doubts(0).open.size() + resumption.doubts(1).open.size();
    in_doubt += listed;
    do REQUIRE(resumption.pause());
    while (!resumption.resume());

    std::uint64_t repeats = 0;
    std::set<std::pair<std::uint64_t, std::uint64_t>> doubtful;
    for (const std::size_t from : {0U, 1U})
      for (const auto& [number, call] : resumption.doubts(from).open) {
        const Reply aligned(0, message_id<regions::Credit>,
                            std::as_bytes(std::span(call->message()->data(), call->message()->size())));
        doubtful.insert({aligned.as<regions::Credit>()->from(), aligned.as<regions::Credit>()->to()});
      }
    before_credit = [&](const regions::Credit& credit, const Context&) {
      repeats += doubtful.count({credit.from(), credit.to()});
    };
    linked.relays[1]->paused_until = {};
    REQUIRE(linked.run_until(
        [&] { return linked.relays[0]->count(Fault::none) + linked.relays[1]->count(Fault::none) == 8; }));
    linked.run_for(500ms);
    before_credit = nullptr;
    linked.has_diverged = false;
    linked.checks_totals = false;
    Totals totals = linked.drain();
    REQUIRE_MESSAGE(linked.violation().empty(), linked.violation());
    CHECK(repeats == 0);
    CHECK(totals["wrong_outcomes"] == 0);
    CHECK(totals["open_calls"] == listed);  // Exactly the listed calls await the operator.
    CHECK(stopped_links() == 0);
  }
  CHECK(in_doubt != 0);
}

TEST_CASE("a group serves while the other is stopped, and the relay reports the lag") {
  LinkedGroups linked(1, 0ms);
  const Relay& relay = linked.relays[0]->relay;
  REQUIRE(linked.run_until([&] { return relay.status(1).received_calls > 20; }));
  linked.stop_group(1);
  const std::uint64_t replies = linked.replies[0];
  const std::uint64_t local_calls = relay.status(0).received_calls;
  linked.run_for(3s);
  CHECK(linked.replies[0] > replies + 1000);
  CHECK(relay.status(0).received_calls > local_calls + 100);
  CHECK(linked.now() - relay.status(0).complete_at < 1s);
  CHECK(linked.now() - relay.status(1).complete_at >= 3s);
  CHECK(relay.status(1).fault == Fault::unavailable);
  CHECK(relay.status(1).open_calls > 20);
  linked.start_group(1);
  linked.drain();
  REQUIRE_MESSAGE(linked.violation().empty(), linked.violation());
}

TEST_CASE("a call that crashes its callee's group fails, and the other calls complete") {
  LinkedGroups linked(1, 0ms);
  SimulatedMembers& eu = linked.groups[1];
  REQUIRE(linked.run_until([&] { return linked.relays[0]->relay.status(1).received_calls > 20; }));
  std::optional<std::pair<std::uint64_t, std::uint64_t>> poison;
  before_credit = [&](const regions::Credit& credit, const Context&) {
    if (!eu.running_member() || credit.from() >= offices) return;
    if (!poison && eu.running_member() == eu.leader()) poison = {credit.from(), credit.to()};
    if (poison == std::pair(credit.from(), credit.to())) eu.crash_in_handler(SimulatedMembers::Crash::process_crash);
  };
  const auto restart_members = [&] {
    for (std::uint32_t i = 0; i != eu.size(); ++i)
      if (!eu.is_up(i)) eu.start(i);
    linked.run_for(10ms);
    return join(leader_status(eu).alerts, "").contains("regions.Credit to office is banned on one actor");
  };
  const bool is_banned = linked.run_until(restart_members, 20s);
  before_credit = nullptr;
  REQUIRE_MESSAGE(is_banned, linked.relays[0]->relay.status(1).problem, eu.describe());
  CHECK(linked.drain()["skips"] >= 1);
  REQUIRE_MESSAGE(linked.violation().empty(), linked.violation());
}

TEST_CASE("a relay names a wrong credential and a wrong clock") {
  LinkedGroups linked(1, 3s);
  REQUIRE(linked.run_until([&] { return linked.relays[0]->relay.status(2).fault == Fault::clock; }));
  CHECK(linked.relays[0]->relay.status(2).problem.starts_with("the clock of us is behind that of eu"));
  for (const char* token : {"", "a wrong token"}) {
    linked.start_relay(0, token);
    CHECK(linked.run_until([&] { return linked.relays[0]->count(Fault::misconfigured) == 4; }));
  }
}

}  // namespace lockstep::link_simulation_test
