// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>
#include <fmt/format.h>

#include <algorithm>
#include <cerrno>
#include <map>
#include <random>

#include "base/testing/results.hpp"
#include "journal/snapshot/snapshots.hpp"
#include "kv.hpp"
#include "kv_resp.hpp"
#include "tests/simulation/cluster_checks.hpp"

namespace lockstep::kv_simulation_test {

using namespace lockstep::testing;

std::string set_command(int number) {
  const std::string key = fmt::format("k{}", number);
  const std::string value = fmt::format("v{}", number);
  return fmt::format("*3\r\n$3\r\nSET\r\n${}\r\n{}\r\n${}\r\n{}\r\n", key.size(), key, value.size(), value);
}

std::string get_command(int number) {
  const std::string key = fmt::format("k{}", number);
  return fmt::format("*2\r\n$3\r\nGET\r\n${}\r\n{}\r\n", key.size(), key);
}

/// Sends pipelined SET commands for k0, k1, … and counts acknowledgements.
struct Writer {
  io::ConnectionId connection{};
  int sent = 0;
  int acknowledged = 0;

  void send(FakeNetwork& network, int count) {
    for (int i = 0; i < count; ++i) network.client_sends(connection, set_command(sent++));
  }
  void read(FakeNetwork& network) {
    const std::string replies = network.client_reads(connection);
    for (std::size_t at = replies.find("+OK\r\n"); at != std::string::npos; at = replies.find("+OK\r\n", at + 5))
      ++acknowledged;
  }
};

SimulatedNode& start(SimulatedMembers& simulation, std::uint32_t executors, std::uint64_t snapshot_every_bytes = 0) {
  SimulatedNode& simulated = simulation.start_standalone({.executors = executors,
                                                          .snapshot_every_bytes = snapshot_every_bytes,
                                                          .resp = resp::serve(kv::resp_application)});
  REQUIRE_MESSAGE(simulated.rejection().empty(), simulated.rejection());
  return simulated;
}

/// Starts the node and sends writes until it loses power. Returns the number acknowledged, including earlier runs.
int write_until_power_cut(SimulatedMembers& simulation, std::uint64_t seed, int already_sent, std::uint64_t cut_at = 0,
                          std::uint64_t snapshot_every_bytes = 0) {
  std::mt19937_64 random(seed);
  SimulatedNode& simulated = start(simulation, 1 + static_cast<std::uint32_t>(random() % 3), snapshot_every_bytes);
  simulated.disk().fail_at(cut_at != 0 ? cut_at : 1 + random() % 60, MemoryDisk::Fault::power_cut, 5);
  Writer writer{simulated.network().connect(SimulatedNode::resp_listener), already_sent, already_sent};
  while (!simulated.node().failed()) {
    writer.send(simulated.network(), 1 + static_cast<int>(random() % 20));
    for (int iterations = static_cast<int>(random() % 6); iterations >= 0; --iterations) simulated.poll();
    simulation.clock().advance(static_cast<std::int64_t>(random() % 3'000'000));
    writer.read(simulated.network());
  }
  simulation.settle();
  writer.read(simulated.network());
  simulation.kill(0, SimulatedMembers::Crash::power_cut, seed);
  return writer.acknowledged;
}

void restart_and_check(SimulatedMembers& simulation, int acknowledged, std::uint64_t snapshot_every_bytes = 0) {
  SimulatedNode& simulated = start(simulation, 2, snapshot_every_bytes);
  const auto reader = simulated.network().connect(SimulatedNode::resp_listener);
  for (int i = 0; i < acknowledged; ++i) simulated.network().client_sends(reader, get_command(i));
  simulation.settle();
  std::string expected;
  for (int i = 0; i < acknowledged; ++i) {
    const std::string value = fmt::format("v{}", i);
    expected += fmt::format("${}\r\n{}\r\n", value.size(), value);
  }
  CHECK(simulated.network().client_reads(reader) == expected);
}

void run_seed(std::uint64_t seed) {
  INFO("reproduce with: LOCKSTEP_SEED=", seed, " ", std::string(program_invocation_name),
       " -tc='*has every acknowledged write'");
  SimulatedMembers simulation(application<kv::Database>(), MemoryDisk(seed));
  const int acknowledged = write_until_power_cut(simulation, seed, 0);
  restart_and_check(simulation, write_until_power_cut(simulation, seed + 1000, acknowledged));
}

TEST_CASE("after a power cut the node has every acknowledged write") {
  for (const std::uint64_t seed : chosen_seeds(24)) run_seed(seed);
}

TEST_CASE("T50: a power cut at any step of a snapshot loses no acknowledged writes") {
  constexpr std::uint64_t every_bytes = 64 << 10;
  constexpr std::uint64_t first_cut = 40;  // Earliest disk operation at which the power is cut.
  std::size_t named = 0;
  std::size_t half_made = 0;
  for (std::uint64_t cut_at = first_cut; cut_at < first_cut + 120; ++cut_at) {
    CAPTURE(cut_at);
    SimulatedMembers simulation(application<kv::Database>(), MemoryDisk(cut_at));
    int acknowledged = write_until_power_cut(simulation, cut_at, 0, cut_at, every_bytes);
    if (cut_at % 4 == 0) acknowledged = write_until_power_cut(simulation, cut_at + 1, acknowledged, 60, every_bytes);
    MemoryDisk disk = simulation.disk_of(0).copy();
    const auto names = must(disk.list("/node"));
    const auto snapshots = must(list_snapshots(disk, "/node"));
    if (!snapshots.empty()) ++named;
    if (std::ranges::any_of(names, is_temporary_snapshot)) ++half_made;
    restart_and_check(simulation, acknowledged, every_bytes);
  }
  CHECK(named > 10);
  CHECK(half_made > 0);
}

TEST_CASE("a node reports a disk error and stops acknowledging writes") {
  SimulatedMembers simulation(application<kv::Database>(), MemoryDisk(3));
  SimulatedNode& simulated = start(simulation, 1);
  Writer writer{simulated.network().connect(SimulatedNode::resp_listener)};
  writer.send(simulated.network(), 10);
  simulation.settle();
  writer.read(simulated.network());
  CHECK(writer.acknowledged == 10);
  simulated.disk().fail_at(1, MemoryDisk::Fault::error, 5);
  writer.send(simulated.network(), 10);
  simulation.settle();
  writer.read(simulated.network());
  CHECK(writer.acknowledged == 10);
  CHECK(simulated.node().failed());
  CHECK(simulated.node().failure().message.find("Input/output error") != std::string::npos);
}

}  // namespace lockstep::kv_simulation_test
