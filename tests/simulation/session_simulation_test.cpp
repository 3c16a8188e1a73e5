// SPDX-License-Identifier: Apache-2.0
// Tests exactly-once execution under disconnects, reordered duplicates, session expiry and power cuts.
#include <doctest/doctest.h>

#include <algorithm>
#include <cerrno>
#include <deque>
#include <map>
#include <random>
#include <string>
#include <vector>

#include "bank.hpp"
#include "tests/simulation/cluster_checks.hpp"
#include "tests/simulator/simulated_members.hpp"

namespace lockstep::session_simulation_test {

using namespace lockstep::testing;

constexpr std::int64_t expiry_ns = 60'000'000'000;

/// Queries a balance over a new connection. The account must exist.
std::int64_t balance_of(SimulatedMembers& simulation, std::uint64_t account) {
  const auto balance = balance_at(simulation, 0, account, /*flags=*/0);
  REQUIRE(balance.value_or(0) > 0);
  return *balance;
}

class Campaign {
 public:
  explicit Campaign(std::uint64_t seed) : random_(seed), simulation_(application<bank::Branch>(), MemoryDisk(seed)) {
    for (std::uint64_t i = 0; i < 3; ++i) clients_.emplace_back(100 + i, seed * 10 + i);
  }

  /// Totals over all clients.
  struct Totals {
    std::uint64_t replied = 0;
    std::uint64_t unknown = 0;
    std::uint64_t resumed = 0;
    std::uint64_t late_replies = 0;
    std::uint64_t expiries_read_after_close = 0;
    std::uint64_t replies_on_reused_id = 0;  ///< They were waiting when the ID's previous owner tried to read.
  };

  /// Makes the disk complete its operations in bursts, so that a request can commit together with its session's expiry.
  void slow_down_disk() { has_slow_disk_ = true; }

  Totals run() {
    const std::uint64_t lives = 1 + random_() % 4;
    for (std::uint64_t incarnation = 0; incarnation < lives; ++incarnation) live(incarnation + 1 == lives);
    Totals totals{.replies_on_reused_id = replies_on_reused_id_};
    for (const SimulatedClient& client : clients_) {
      check(client);
      totals.replied += client.replied();
      totals.unknown += client.unknown();
      totals.resumed += client.resumed();
      totals.late_replies += client.late_replies();
      totals.expiries_read_after_close += client.expiries_read_after_close();
    }
    return totals;
  }

 private:
  /// Runs the node until a power cut, or until all requests complete if `last` is set.
  void live(bool last) {
    SimulatedNode& simulated =
        simulation_.start_standalone({.executors = 1 + static_cast<std::uint32_t>(random_() % 3)});
    REQUIRE_MESSAGE(simulated.rejection().empty(), simulated.rejection());
    for (SimulatedClient& client : clients_) client.node_lost();
    if (!last) simulated.disk().fail_at(20 + random_() % 100, MemoryDisk::Fault::power_cut, 5);
    for (int step = 0; step < 400 && !simulated.node().failed(); ++step) {
      if (has_slow_disk_) simulated.disk().complete_only(step % 20 < 15 ? 0 : UINT64_MAX);
      act(simulated.network());
      poll_once(simulated);
      if (random_() % 300 == 0) simulation_.clock().advance(expiry_ns);
    }
    if (last) {
      finish(simulated);
      for (const SimulatedClient& client : clients_)
        balances_[client.account()] = balance_of(simulation_, client.account());
      return;
    }
    // Deliver replies that were sent before the power cut.
    for (int i = 0; i < 4; ++i) simulated.poll();
    for (SimulatedClient& client : clients_) client.read(simulated.network());
    simulation_.kill(0, SimulatedMembers::Crash::power_cut, random_());
  }
  void act(FakeNetwork& network) {
    for (auto client = clients_.begin(); client != clients_.end(); ++client) {
      const auto has_lost_id = [&](const SimulatedClient& earlier) { return earlier.has_lost_id_to(*client); };
      const bool has_reused_id = std::any_of(clients_.begin(), client, has_lost_id);
      const std::uint64_t replied_before = client->replied();
      client->act(network);
      if (has_reused_id) replies_on_reused_id_ += client->replied() - replied_before;
    }
  }
  void poll_once(SimulatedNode& simulated) {
    for (std::uint64_t iterations = random_() % 4; iterations > 0; --iterations) simulated.poll();
    simulation_.clock().advance(static_cast<std::int64_t>(random_() % 3'000'000));
  }
  void finish(SimulatedNode& simulated) {
    const auto done = [this] {
      return std::ranges::all_of(clients_, [](const SimulatedClient& client) { return client.all_replied(); });
    };
    for (int step = 0; step < 2000 && !done(); ++step) {
      for (SimulatedClient& client : clients_) client.finish(simulated.network());
      for (int i = 0; i < 3; ++i) simulated.poll();
      simulation_.clock().advance(100'000);
    }
    REQUIRE(done());
    // Let the node process any duplicate requests still in flight.
    simulation_.settle();
  }

  void check(const SimulatedClient& client) {
    CAPTURE(client.account());
    CHECK(client.violation() == "");
    const auto balance = static_cast<std::uint64_t>(balances_[client.account()]);
    CHECK(client.replied() + client.unknown() == client.sent());
    // Each deposit adds 1. Acknowledged deposits execute exactly once, unacknowledged ones at most once.
    CHECK(balance >= client.replied());
    CHECK(balance <= client.sent());
  }

  std::mt19937_64 random_;
  SimulatedMembers simulation_;
  std::deque<SimulatedClient> clients_;
  std::map<std::uint64_t, std::int64_t> balances_;
  std::uint64_t replies_on_reused_id_ = 0;
  bool has_slow_disk_ = false;
};

TEST_CASE("every request runs once despite retries and power cuts") {
  const Seeds seeds = chosen_seeds(30);
  Campaign::Totals whole;
  for (const std::uint64_t seed : seeds) {
    INFO("reproduce with: LOCKSTEP_SEED=", seed, " ", std::string(program_invocation_name),
         " -tc='every request runs once*'");
    const Campaign::Totals totals = Campaign(seed).run();
    whole.replied += totals.replied;
    whole.unknown += totals.unknown;
    whole.resumed += totals.resumed;
  }
  if (seeds.size() == 1) return;

  // Check that the runs exercised session resumption and expiry.
  CHECK(whole.replied > 100 * seeds.size());
  CHECK(whole.resumed > 3 * seeds.size());
  CHECK(whole.unknown > 0);
}

TEST_CASE("a client tolerates replies that arrive after its session has expired") {
  require_scenario(89, [](std::uint64_t seed) {
    Campaign campaign(seed);
    campaign.slow_down_disk();
    return campaign.run().late_replies > 0;
  });
}

TEST_CASE("a disconnected test client does not read the replies of a client that reuses its connection id") {
  require_scenario(160, [](std::uint64_t seed) { return Campaign(seed).run().replies_on_reused_id > 0; });
}

TEST_CASE("a client still reads data that the node sent just before closing the connection") {
  require_scenario(2, [](std::uint64_t seed) { return Campaign(seed).run().expiries_read_after_close > 0; });
}

TEST_CASE("with relaxed durability a power cut loses only unsynced writes") {
  // The power cut may keep any part of the unsynced batches and state hashes. Recovery must not report corruption.
  for (std::uint64_t seed = 1; seed <= 20; ++seed) {
    CAPTURE(seed);
    std::mt19937_64 random(seed);
    SimulatedMembers simulation(application<bank::Branch>(), MemoryDisk(seed));
    std::deque<SimulatedClient> clients;
    std::vector<std::uint64_t> replied;
    // Run the node once per durability mode, each time with a new client.
    for (const Durability durability : {Durability::fsync, Durability::none, Durability::write}) {
      SimulatedNode& simulated = simulation.start_standalone({.executors = 2, .durability = durability});
      REQUIRE_MESSAGE(simulated.rejection().empty(), simulated.rejection());
      SimulatedClient& client = clients.emplace_back(200 + clients.size(), seed * 10 + clients.size());
      for (int step = 0; step < 300; ++step) {
        // Stall the disk so that the last writes exist only in memory.
        if (step == 200 && durability != Durability::fsync) simulated.disk().complete_only(0);
        client.act(simulated.network());
        for (std::uint64_t iterations = random() % 4; iterations > 0; --iterations) simulated.poll();
        simulation.clock().advance(static_cast<std::int64_t>(random() % 3'000'000));
      }
      REQUIRE_FALSE(simulated.node().failed());
      client.read(simulated.network());
      replied.push_back(client.replied());
      simulation.kill(0, SimulatedMembers::Crash::power_cut, random());
    }
    SimulatedNode& simulated = simulation.start_standalone();
    REQUIRE_MESSAGE(simulated.rejection().empty(), simulated.rejection());
    simulation.settle();
    const auto balance = static_cast<std::uint64_t>(balance_of(simulation, 200));
    CHECK(balance >= replied[0]);
    CHECK(balance <= clients[0].sent());
    CHECK(replied[1] > 0);
  }
}

}  // namespace lockstep::session_simulation_test
