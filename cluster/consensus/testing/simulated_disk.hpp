// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Durable state and ordered pending writes of a simulated node. In a crash, a random number of the oldest pending
/// writes become durable. The next append may be stored in part.

#include <deque>
#include <random>
#include <string>
#include <variant>

#include "cluster/consensus/descriptor_log.hpp"
#include "cluster/consensus/engine.hpp"

namespace lockstep::consensus::testing {

class SimulatedDisk {
 public:
  struct Write {
    std::uint64_t done_us = 0;
    std::variant<HardVote, Append, Snapshot> what;  ///< The data to write. Writing a Snapshot also clears the log.
  };

  [[nodiscard]] const HardVote& vote() const { return vote_; }
  [[nodiscard]] const std::optional<Snapshot>& snapshot() const { return snapshot_; }
  [[nodiscard]] Index last_index() const { return std::max(log_.last_index(), snapshot_ ? snapshot_->mark.index : 0); }
  [[nodiscard]] Term term_of(Index index) const;
  [[nodiscard]] bool busy() const { return !writes_.empty(); }
  [[nodiscard]] bool vote_in_flight() const;
  /// Describes an invalid write, such as a second vote in one term. Returns an empty string if there was none.
  [[nodiscard]] const std::string& fault() const { return fault_; }

  void format(const StoredState& state);
  void begin(std::uint64_t done_us, std::variant<HardVote, Append, Snapshot> what);
  [[nodiscard]] bool is_done(std::uint64_t now_us) const { return busy() && writes_.front().done_us <= now_us; }
  [[nodiscard]] bool next_is_append() const { return std::holds_alternative<Append>(writes_.front().what); }
  /// Makes the oldest pending write durable and returns it.
  Write finish();
  /// Stores a local snapshot and compacts the log, keeping `trailing` entries before it.
  void keep(Snapshot snapshot, Index trailing);
  /// Simulates a power failure.
  void crash(std::mt19937_64& random);
  /// Discards up to `count` durable entries from the log tail. Returns the number discarded.
  Index lose_tail(Index count);
  [[nodiscard]] StoredState read() const;

 private:
  void store(const Write& write, std::size_t entries);

  HardVote vote_;
  std::optional<Snapshot> snapshot_;
  DescriptorLog log_;
  std::deque<Write> writes_;
  std::string fault_;
};

}  // namespace lockstep::consensus::testing
