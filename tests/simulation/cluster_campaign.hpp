// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Injects seeded network, disk, clock and crash faults into a cluster under load, then checks convergence. A disk is
/// corrupted only while both other members hold all committed entries. Does not cover membership changes, empty disks
/// or upgrades. Single-threaded.

#include <random>
#include <string>

#include "tests/simulation/cluster_checks.hpp"
#include "tests/simulation/disk_corruption.hpp"

namespace lockstep::testing {

struct CampaignStats {
  std::uint64_t replied = 0;
  std::uint64_t queries = 0;  ///< Completed queries.
  std::uint64_t terms = 0;
  std::uint64_t roots = 0;  ///< State hashes compared.
  std::uint64_t crashes = 0;
  std::uint64_t failures = 0;  ///< Disk errors that stopped a member.
  std::uint64_t corrupt = 0;   ///< Starts from a corrupt disk.
  std::uint64_t repaired = 0;  ///< Journals repaired from peers.

  void add(const CampaignStats& other) {
    replied += other.replied, queries += other.queries, terms += other.terms, roots += other.roots;
    crashes += other.crashes, failures += other.failures, corrupt += other.corrupt, repaired += other.repaired;
  }
  [[nodiscard]] std::string text() const {
    return fmt::format(
        "{} replies, {} queries, {} terms, {} state hashes compared, {} crashes, {} disk failures, {} corrupt disks, "
        "{} journal repairs",
        replied, queries, terms, roots, crashes, failures, corrupt, repaired);
  }
};

inline const Application& campaign_application() {
  return application<bank::Branch, Register>();
}

class ClusterCampaign {
 public:
  ClusterCampaign(const Application& application, std::uint64_t seed, EngineFaults faults = {},
                  std::uint64_t snapshot_every_bytes = 0)
      : random_(seed),
        members_(application, 3, seed, std::move(faults), snapshot_every_bytes),
        test_clients_(members_, 3, seed, 3, 3) {}

  [[nodiscard]] SimulatedMembers& members() { return members_; }
  [[nodiscard]] const CampaignStats& stats() const { return stats_; }

  /// Runs the simulation and reports violations to the oracle.
  void run() {
    for (std::uint64_t step = 0; step < 12'000 && members_.violation().empty(); ++step) {
      if (below(300) == 0) inject_fault();
      for (std::uint32_t i = 0; i < members_.size(); ++i)
        if (members_.is_up(i) && members_.has_failed(i)) ++stats_.failures, crash_member(i);
      stats_.repaired += reopen_pending(members_, test_clients_);
      test_clients_.act();
      members_.step();
    }
    if (members_.violation().empty()) stop_faults();
    if (members_.violation().empty()) check_convergence(members_, test_clients_);
    stats_.replied = test_clients_.replied();
    stats_.queries = test_clients_.queries_served();
    stats_.terms = members_.oracle().terms();
    stats_.roots = members_.oracle().roots_compared();
  }

 private:
  using Crash = SimulatedMembers::Crash;
  using Pace = SimulatedMembers::Pace;
  static constexpr std::int64_t second_ns = 1'000'000'000;

  std::uint64_t below(std::uint64_t bound) { return random_() % bound; }
  /// Picks a random member, biased toward the leader.
  std::uint32_t target() {
    const auto leader = members_.leader();
    return leader && below(2) == 0 ? *leader : static_cast<std::uint32_t>(below(members_.size()));
  }
  void crash_member(std::uint32_t member) {
    ++stats_.crashes;
    test_clients_.on_member_crash(member);
    const std::uint64_t how = below(6);
    members_.kill(member, how == 0 ? Crash::silent_cut : how < 3 ? Crash::process_dies : Crash::power_cut);
  }

  void inject_fault() {
    const std::uint32_t member = target();
    const auto other = static_cast<std::uint32_t>((member + 1 + below(2)) % 3);
    switch (below(6)) {
      case 0:
        return below(3) == 0 ? start_all() : members_.is_up(member) ? crash_member(member) : start_all();
      case 1:
        return inject_network_fault(member, other);
      case 2:
        return inject_connection_fault();
      case 3:
        return inject_disk_fault(member);
      case 4:
        return inject_clock_fault(member);
      default:
        return start_all();
    }
  }
  void start_all() {
    for (std::uint32_t i = 0; i < members_.size(); ++i)
      if (!members_.is_up(i)) start(i);
  }
  void start(std::uint32_t member) {
    if (below(2) == 0 && others_have_all(member)) return start_corrupt(member);
    members_.start(member);
  }

  void inject_network_fault(std::uint32_t member, std::uint32_t other) {
    switch (below(6)) {
      case 0:
        members_.trace("link from node {} to node {} is down", member + 1, other + 1);
        return members_.fabric().cut(member, other);
      case 1:
        members_.trace("node {} is isolated", member + 1);
        for (std::uint32_t i = 0; i < members_.size(); ++i)
          members_.fabric().cut(member, i), members_.fabric().cut(i, member);
        return;
      case 2:
        members_.trace("inbound traffic to node {} is blocked", member + 1);
        for (std::uint32_t i = 0; i < members_.size(); ++i) members_.fabric().cut(i, member);
        return;
      case 3:
        return members_.fabric().set_delay_us(below(10) == 0 ? 40'000 : 50 + below(2000));
      default:
        members_.trace("all partitions healed");
        return members_.fabric().heal();
    }
  }
  void inject_connection_fault() {
    switch (below(4)) {
      case 0:
        members_.trace("a connection is reset");
        return members_.fabric().reset_one();
      case 1:
        members_.trace("a connection is cut mid-stream");
        return members_.fabric().tear_one();
      case 2:
        members_.trace("a connection stalls");
        return members_.fabric().stall_one(static_cast<std::int64_t>(below(1'500'000'000)));
      default:
        return members_.fabric().set_window_bytes(below(2) == 0 ? 1U << 20U : 200 + below(20'000));
    }
  }
  void inject_disk_fault(std::uint32_t member) {
    switch (below(6)) {
      case 0:
        members_.trace("node {}'s disk stalls", member + 1);
        return members_.set_disk(member, Pace::stopped);
      case 1:
        members_.trace("node {}'s disk is slow", member + 1);
        return members_.set_disk(member, Pace::slow);
      case 2:
        members_.trace("disk error scheduled on node {}", member + 1);
        return members_.fail_disk(member, 1 + below(30),
                                  below(2) == 0 ? MemoryDisk::Fault::error : MemoryDisk::Fault::short_write);
      default:
        for (std::uint32_t i = 0; i < members_.size(); ++i) members_.set_disk(i, Pace::normal);
    }
  }
  void inject_clock_fault(std::uint32_t member) {
    switch (below(4)) {
      case 0: {
        const std::int64_t max_s = below(2) == 0 ? 3600 : 2;  // Large skew bars a member from leading.
        const std::int64_t by_ns =
            static_cast<std::int64_t>(below(2 * static_cast<std::uint64_t>(max_s) * 1000)) * 1'000'000 -
            max_s * second_ns;
        members_.trace("node {}'s wall clock jumps by {} s", member + 1, by_ns / second_ns);
        return members_.set_clock(member, by_ns, 0);
      }
      case 1: {
        const std::int64_t ppm = static_cast<std::int64_t>(below(100'000)) - 50'000;
        members_.trace("node {}'s clock drifts by {} ppm", member + 1, ppm);
        return members_.set_clock(member, 0, ppm);
      }
      default: {
        const std::uint64_t max_ns = below(8) == 0 ? 3'000'000'000 : 600'000'000;
        const auto for_ns = static_cast<std::int64_t>(below(max_ns));
        members_.trace("node {} pauses for {} ms", member + 1, for_ns / 1'000'000);
        return members_.pause(member, for_ns);
      }
    }
  }

  /// Returns true if every committed entry is durable on both other members.
  [[nodiscard]] bool others_have_all(std::uint32_t member) const {
    for (std::uint32_t i = 0; i < members_.size(); ++i) {
      if (i == member) continue;
      const auto status = members_.is_up(i) ? members_.status(i) : std::nullopt;
      if (!status || status->recovering || status->durable_index < members_.oracle().committed_index() ||
          status->commit_index < members_.oracle().committed_index())
        return false;
    }
    return true;
  }
  /// Corrupts a bit, some sectors or a segment, then starts the member, which must repair itself from peers.
  void start_corrupt(std::uint32_t member) {
    MemoryDisk disk = members_.disk_of(member).copy();
    const std::vector<std::string> segments = used_segments(disk);
    if (segments.empty()) return static_cast<void>(members_.start(member));
    const std::string& path = segments[below(segments.size())];
    // Never delete the only segment, or a second one during recovery. That can lose the start of the journal, and
    // repair then needs a manual snapshot.
    const auto state = load_hard_state(disk, "/node");
    const bool is_whole = state && state->recovery_state == RecoveryState::normal;
    const std::uint64_t how = below(segments.size() > 1 && is_whole ? 3 : 2);
    members_.trace("node {}: {}", member + 1,
                   how == 0   ? flip_a_bit(disk, path, random_)
                   : how == 1 ? overwrite_sectors(disk, path, random_)
                              : remove_segment(disk, path));
    members_.replace_disk(member, std::move(disk));
    ++stats_.corrupt;
    members_.start(member);
  }

  void stop_faults() {
    members_.trace("fault injection stopped");
    members_.fabric().heal();
    members_.fabric().set_delay_us(300);
    members_.fabric().set_window_bytes(1U << 20U);
    for (std::uint32_t i = 0; i < members_.size(); ++i) {
      if (members_.is_up(i) && members_.may_fail(i)) crash_member(i);
      members_.pause(i, 0);
      members_.reset_clock(i);
      members_.set_disk(i, Pace::normal);
      if (!members_.is_up(i)) members_.start(i);
    }
  }

  std::mt19937_64 random_;
  SimulatedMembers members_;
  TestClients test_clients_;
  CampaignStats stats_;
};

}  // namespace lockstep::testing
