// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Counts the seeds in which two incidents were in progress in one group at the same step.

#include <fmt/format.h>

#include <array>
#include <bitset>
#include <cstdint>
#include <string>

namespace lockstep::linked_groups {

struct Incident {
  enum : std::size_t {
    crash,
    divergence,
    upgrade,
    repair,
    command,
    membership_change,
    backup,
    forwarding,
    kill,
    network_fault,
    disk_fault,
    clock_fault,
    count
  };
  static constexpr const char* names[count] = {"crash",   "divergence",        "upgrade",    "repair",
                                               "command", "membership_change", "backup",     "forwarding",
                                               "kill",    "network_fault",     "disk_fault", "clock_fault"};
};
using Incidents = std::bitset<Incident::count>;

class Overlaps {
 public:
  struct Pair {
    std::uint64_t seeds = UINT64_MAX;
    std::string names;
  };

  void note_step(const Incidents& active) {
    for (std::size_t i = 0; i != Incident::count; ++i)
      if (active[i]) in_seed_[i] |= active;
  }

  void end_seed() {
    for (std::size_t i = 0; i != Incident::count; ++i)
      for (std::size_t j = 0; j != Incident::count; ++j) seeds_[i][j] += in_seed_[i][j] ? 1U : 0U;
    in_seed_ = {};
  }

  /// Returns the pair that has overlapped in the fewest seeds.
  [[nodiscard]] Pair rarest() const {
    Pair rarest;
    for (std::size_t i = 0; i != Incident::count; ++i)
      for (std::size_t j = 0; j != i; ++j)
        if (seeds_[i][j] < rarest.seeds)
          rarest = {seeds_[i][j], fmt::format("{} and {}", Incident::names[j], Incident::names[i])};
    return rarest;
  }

 private:
  std::array<Incidents, Incident::count> in_seed_;  // What each incident has met.
  std::array<std::array<std::uint64_t, Incident::count>, Incident::count> seeds_ = {};
};

}  // namespace lockstep::linked_groups
