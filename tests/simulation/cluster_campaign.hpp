// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Runs two workloads, bank deposits and register reads and writes, on three members under random faults. Then checks
/// that all members reach the same state.

#include <string>

#include "tests/simulation/cluster_checks.hpp"
#include "tests/simulator/fault_injector.hpp"
#include "tests/simulator/simulated_operator.hpp"

namespace lockstep::testing {

struct CampaignStats {
  std::uint64_t replied = 0;
  std::uint64_t queries = 0;  ///< Completed queries.
  std::uint64_t terms = 0;
  std::uint64_t roots = 0;  ///< Number of state hash comparisons made.
  FaultStats faults;
  OperatorStats maintenance;
  std::uint64_t repaired = 0;  ///< Journals repaired from peers.

  void add(const CampaignStats& other) {
    replied += other.replied;
    queries += other.queries;
    terms += other.terms;
    roots += other.roots;
    faults.crashes += other.faults.crashes, faults.failures += other.faults.failures,
        faults.corrupt += other.faults.corrupt;
    repaired += other.repaired;
    maintenance.changes += other.maintenance.changes, maintenance.shutdowns += other.maintenance.shutdowns,
        maintenance.lost_disks += other.maintenance.lost_disks;
  }
  [[nodiscard]] std::string text() const {
    return fmt::format(
        "{} replies, {} queries, {} terms, {} state hashes compared, {} crashes, {} disk failures, {} corrupt disks, "
        "{} journal repairs, {} membership changes, {} clean shutdowns, {} erased or restored disks",
        replied, queries, terms, roots, faults.crashes, faults.failures, faults.corrupt, repaired, maintenance.changes,
        maintenance.shutdowns, maintenance.lost_disks);
  }
};

inline const Application& campaign_application() {
  return application<bank::Branch, Register>();
}

/// Makes a starting member forward its clients to the leader.
inline void put_behind_one_address(SimulatedMembers& members, NodeConfig& config) {
  config.forward = true;
  config.listen = fmt::format("10.0.0.{}:7070", config.cluster_node);
  config.allow_anonymous = true;
  config.perimeters = 1;  // Only the first thread's network reaches the other members.
  members.fabric().add_native_port(static_cast<std::uint32_t>(config.cluster_node - 1), config.listen);
}

class ClusterCampaign {
 public:
  ClusterCampaign(const Application& application, std::uint64_t seed, EngineFaults faults = {},
                  std::uint64_t snapshot_every_bytes = 0, Durability durability = Durability::fsync)
      : members_(application, 3, seed, std::move(faults), snapshot_every_bytes, nullptr, durability),
        test_clients_(members_, 3, seed, 3, 3),
        injector_(members_, seed, [this](std::uint32_t member) { test_clients_.on_member_crash(member); }),
        operator_(members_, seed, [this](std::uint32_t member) { test_clients_.on_member_crash(member); }) {}

  /// Adds membership changes, clean shutdowns and lost disks to the run.
  void enable_maintenance() { has_maintenance_ = true; }

  [[nodiscard]] SimulatedMembers& members() { return members_; }
  [[nodiscard]] const CampaignStats& stats() const { return stats_; }

  /// Runs the simulation. Afterwards, members().violation() describes the first violated invariant, if any.
  void run() {
    for (std::uint64_t step = 0; step < 12'000 && members_.violation().empty(); ++step) {
      injector_.step();
      if (has_maintenance_) operator_.step();
      stats_.repaired += reopen_pending(members_, test_clients_);
      test_clients_.act();
      members_.step();
    }
    if (members_.violation().empty()) injector_.stop();
    if (!members_.wait([&] {
          reopen_pending(members_, test_clients_);
          return operator_.finish();
        }))
      members_.oracle().report_violation(invariant::convergence, "a membership change or shutdown did not complete");
    if (members_.violation().empty()) check_convergence(members_, test_clients_);
    stats_.faults = injector_.stats();
    stats_.maintenance = operator_.stats();
    stats_.replied = test_clients_.replied();
    stats_.queries = test_clients_.queries_served();
    stats_.terms = members_.oracle().terms();
    stats_.roots = members_.oracle().roots_compared();
  }

 private:
  SimulatedMembers members_;
  TestClients test_clients_;
  FaultInjector injector_;
  SimulatedOperator operator_;
  bool has_maintenance_ = false;
  CampaignStats stats_;
};

}  // namespace lockstep::testing
