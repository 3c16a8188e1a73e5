// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Leadership state that the Raft layer shares with the client I/O code. A standalone node's clients do not use it.
/// Thread-safe.

#include <atomic>
#include <cstdint>

#include "runtime/core/member_directory.hpp"

namespace lockstep {

/// Numbers the leader's checks that it still leads (ReadIndex rounds; see runtime/cluster/read_index.hpp). A
/// linearizable query must wait for a round that starts after the query arrives. If join() sees that round N has
/// started, round N + 1 is such a round, because all accesses are sequentially consistent. Round numbers keep
/// increasing across leader changes.
class alignas(128) ReadRounds {
 public:
  /// Requests a new round and returns its number. A query that arrives now must wait for that round.
  [[nodiscard]] std::uint64_t join() {
    const std::uint64_t round = begun() + 1;
    for (std::uint64_t seen = wanted(); seen < round && !wanted_.compare_exchange_weak(seen, round);) continue;
    return round;
  }
  /// Starts the next ReadIndex round. Replicator thread only.
  void begin() { ++begun_; }
  /// Records that the latest ReadIndex round has succeeded, so its queries may run. Replicator thread only.
  void pass() { passed_ = begun(); }

  [[nodiscard]] std::uint64_t wanted() const { return wanted_; }
  [[nodiscard]] std::uint64_t begun() const { return begun_; }
  [[nodiscard]] std::uint64_t passed() const { return passed_; }

 private:
  std::atomic<std::uint64_t> wanted_{0};
  std::atomic<std::uint64_t> begun_{0};
  std::atomic<std::uint64_t> passed_{0};
};

struct Leadership {
  /// True if this node is the leader and its log holds every committed batch, so it can accept requests. Relaxed
  /// ordering suffices because the flag is only a hint: the sequencer makes the final decision.
  std::atomic<bool> sequencing{false};
  std::atomic<std::uint64_t> leader{0};  ///< Id of the current leader, or 0 if unknown.
  /// Counts the times that this node stopped accepting requests. A step-down can drop a request, and later requests of
  /// the same connection must then not run. A client I/O thread therefore disconnects its clients when the count
  /// changes, even if the node is the leader again. It also tags each record that it queues with the count, and the
  /// sequencer discards records with an old tag.
  std::atomic<std::uint64_t> step_downs{0};
  ReadRounds reads;
  MemberDirectory members;

  /// Clears `sequencing` and returns the new value of `step_downs`. Replicator thread only.
  std::uint64_t step_down() {
    sequencing.store(false, std::memory_order_relaxed);
    return step_downs.fetch_add(1, std::memory_order_release) + 1;  // Pairs with Intake::follow_leadership().
  }
};

}  // namespace lockstep
