// SPDX-License-Identifier: Apache-2.0
#pragma once

/// ClusterCampaign: everything that networks, disks, clocks and machines do to a cluster of whole nodes under its
/// clients' traffic, and then peace, in which all has to become well. One seed is one course of events. Which fault may
/// meet which member is bounded by what must be survivable: damage to a stored byte only while both others have all
/// that was ever committed. Not here: members that come and go, empty disks, upgrades. One thread.

#include <random>
#include <string>

#include "tests/simulation/cluster_checks.hpp"
#include "tests/simulation/disk_corruption.hpp"

namespace lockstep::testing {

struct CampaignFigures {
  std::uint64_t replied = 0;
  std::uint64_t queries = 0;  ///< answered, too
  std::uint64_t terms = 0;
  std::uint64_t roots = 0;  ///< compared
  std::uint64_t crashes = 0;
  std::uint64_t failures = 0;  ///< of disks, of which a member died
  std::uint64_t corrupt = 0;   ///< disks from which a member started nevertheless
  std::uint64_t mended = 0;    ///< members that had their journals mended by the others

  void add(const CampaignFigures& other) {
    replied += other.replied, queries += other.queries, terms += other.terms, roots += other.roots;
    crashes += other.crashes, failures += other.failures, corrupt += other.corrupt, mended += other.mended;
  }
  [[nodiscard]] std::string text() const {
    return fmt::format(
        "{} answers, {} more to queries, {} terms, {} roots compared, {} deaths, {} failed disks, {} damaged ones, {} "
        "journals mended by other members",
        replied, queries, terms, roots, crashes, failures, corrupt, mended);
  }
};

/// What a campaign's cluster runs.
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
  [[nodiscard]] const CampaignFigures& figures() const { return figures_; }

  /// Complains to the members' oracle.
  void run() {
    for (std::uint64_t step = 0; step < 12'000 && members_.complaint().empty(); ++step) {
      if (below(300) == 0) trouble();
      for (std::uint32_t i = 0; i < members_.size(); ++i)
        if (members_.is_up(i) && members_.has_failed(i)) ++figures_.failures, die(i);
      figures_.mended += reopen_who_wants(members_, test_clients_);
      test_clients_.act();
      members_.step();
    }
    if (members_.complaint().empty()) make_peace();
    if (members_.complaint().empty()) check_in_peace(members_, test_clients_);
    figures_.replied = test_clients_.replied();
    figures_.queries = test_clients_.queries_served();
    figures_.terms = members_.oracle().terms();
    figures_.roots = members_.oracle().roots_compared();
  }

 private:
  using Crash = SimulatedMembers::Crash;
  using Pace = SimulatedMembers::Pace;
  static constexpr std::int64_t second_ns = 1'000'000'000;

  std::uint64_t below(std::uint64_t bound) { return random_() % bound; }
  /// The leader more often than not: that is where it hurts.
  std::uint32_t target() {
    const auto leader = members_.leader();
    return leader && below(2) == 0 ? *leader : static_cast<std::uint32_t>(below(members_.size()));
  }
  void die(std::uint32_t member) {
    ++figures_.crashes;
    test_clients_.member_dies(member);
    const std::uint64_t how = below(6);
    members_.kill(member, how == 0 ? Crash::silent_cut : how < 3 ? Crash::process_dies : Crash::power_cut);
  }

  void trouble() {
    const std::uint32_t member = target();
    const auto other = static_cast<std::uint32_t>((member + 1 + below(2)) % 3);
    switch (below(6)) {
      case 0:
        return below(3) == 0 ? start_all() : members_.is_up(member) ? die(member) : start_all();
      case 1:
        return trouble_network(member, other);
      case 2:
        return trouble_connections();
      case 3:
        return trouble_disk(member);
      case 4:
        return trouble_clock(member);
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

  void trouble_network(std::uint32_t member, std::uint32_t other) {
    switch (below(6)) {
      case 0:
        members_.trace("nothing gets from node {} to node {}", member + 1, other + 1);
        return members_.fabric().cut(member, other);
      case 1:
        members_.trace("node {} is cut off", member + 1);
        for (std::uint32_t i = 0; i < members_.size(); ++i)
          members_.fabric().cut(member, i), members_.fabric().cut(i, member);
        return;
      case 2:
        members_.trace("nothing gets to node {}", member + 1);
        for (std::uint32_t i = 0; i < members_.size(); ++i) members_.fabric().cut(i, member);
        return;
      case 3:
        return members_.fabric().set_delay_us(below(10) == 0 ? 40'000 : 50 + below(2000));
      default:
        members_.trace("the network is whole");
        return members_.fabric().heal();
    }
  }
  void trouble_connections() {
    switch (below(4)) {
      case 0:
        members_.trace("a connection ends");
        return members_.fabric().reset_one();
      case 1:
        members_.trace("a connection is torn");
        return members_.fabric().tear_one();
      case 2:
        members_.trace("a connection stands still");
        return members_.fabric().stall_one(static_cast<std::int64_t>(below(1'500'000'000)));
      default:
        return members_.fabric().set_window_bytes(below(2) == 0 ? 1U << 20U : 200 + below(20'000));
    }
  }
  void trouble_disk(std::uint32_t member) {
    switch (below(6)) {
      case 0:
        members_.trace("node {}'s disk stops", member + 1);
        return members_.set_disk(member, Pace::stopped);
      case 1:
        members_.trace("node {}'s disk is slow", member + 1);
        return members_.set_disk(member, Pace::slow);
      case 2:
        members_.trace("node {}'s disk is to fail", member + 1);
        return members_.fail_disk(member, 1 + below(30),
                                  below(2) == 0 ? MemoryDisk::Fault::error : MemoryDisk::Fault::short_write);
      default:
        for (std::uint32_t i = 0; i < members_.size(); ++i) members_.set_disk(i, Pace::normal);
    }
  }
  void trouble_clock(std::uint32_t member) {
    switch (below(4)) {
      case 0: {
        const std::int64_t most_s = below(2) == 0 ? 3600 : 2;  // one hour's worth keeps a member from leading
        const std::int64_t by_ns =
            static_cast<std::int64_t>(below(2 * static_cast<std::uint64_t>(most_s) * 1000)) * 1'000'000 -
            most_s * second_ns;
        members_.trace("node {}'s time of day is set by {} s", member + 1, by_ns / second_ns);
        return members_.set_clock(member, by_ns, 0);
      }
      case 1: {
        const std::int64_t ppm = static_cast<std::int64_t>(below(100'000)) - 50'000;
        members_.trace("node {}'s clock drifts by {} ppm", member + 1, ppm);
        return members_.set_clock(member, 0, ppm);
      }
      default: {
        const std::uint64_t most_ns = below(8) == 0 ? 3'000'000'000 : 600'000'000;
        const auto for_ns = static_cast<std::int64_t>(below(most_ns));
        members_.trace("node {} stands still for {} ms", member + 1, for_ns / 1'000'000);
        return members_.pause(member, for_ns);
      }
    }
  }

  /// Both others have on their disks all that anybody took for committed.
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
  /// What it stored is not what it was: one bit, some sectors, or a segment. It starts all the same, and has from the
  /// others what it lacks.
  void start_corrupt(std::uint32_t member) {
    MemoryDisk disk = members_.disk_of(member).copy();
    const std::vector<std::string> segments = used_segments(disk);
    if (segments.empty()) return static_cast<void>(members_.start(member));
    const std::string& path = segments[below(segments.size())];
    // Of a journal that is gone nothing can be mended, and with a second segment may go what tells how it began: then
    // it waits until an operator has a snapshot taken.
    const auto state = look_at_hard_state(disk, "/node");
    const bool is_whole = state && state->recovery_state == RecoveryState::normal;
    const std::uint64_t how = below(segments.size() > 1 && is_whole ? 3 : 2);
    members_.trace("node {}: {}", member + 1,
                   how == 0   ? flip_a_bit(disk, path, random_)
                   : how == 1 ? overwrite_sectors(disk, path, random_)
                              : remove_segment(disk, path));
    members_.replace_disk(member, std::move(disk));
    ++figures_.corrupt;
    members_.start(member);
  }

  void make_peace() {
    members_.trace("peace");
    members_.fabric().heal();
    members_.fabric().set_delay_us(300);
    members_.fabric().set_window_bytes(1U << 20U);
    for (std::uint32_t i = 0; i < members_.size(); ++i) {
      if (members_.is_up(i) && members_.may_fail(i)) die(i);
      members_.pause(i, 0);
      members_.right_clock(i);
      members_.set_disk(i, Pace::normal);
      if (!members_.is_up(i)) members_.start(i);
    }
  }

  std::mt19937_64 random_;
  SimulatedMembers members_;
  TestClients test_clients_;
  CampaignFigures figures_;
};

}  // namespace lockstep::testing
