// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Leadership state that the Raft layer shares with the client I/O code. Standalone nodes do not use it. The atomic
/// fields have one writer and may be read by any thread; `reads` is not thread-safe.

#include <atomic>
#include <cstdint>

namespace lockstep {

/// A linearizable query waits for a ReadIndex round that starts after its arrival (runtime/cluster/read_index.hpp).
/// Round numbers keep increasing across leader changes. Accessed only on the thread shared by the perimeter and the
/// replicator.
struct ReadRounds {
  std::uint64_t wanted = 0;  ///< Highest ReadIndex round that a query waits for. Written by the client I/O code.
  std::uint64_t begun = 0;   ///< Highest ReadIndex round started. Written by the replicator.
  std::uint64_t passed = 0;  ///< Highest ReadIndex round completed. Written by the replicator.

  /// Requests a new ReadIndex round and returns its number. A query that arrives now must wait for that round.
  [[nodiscard]] std::uint64_t join() { return wanted = begun + 1; }
};

struct Leadership {
  /// True if this node is the leader and its log holds every committed batch, so it can accept requests. Relaxed
  /// ordering suffices because the flag is only a hint: the sequencer makes the final decision.
  std::atomic<bool> sequencing{false};
  std::atomic<std::uint64_t> leader{0};  ///< Id of the current leader, or 0 if unknown.
  ReadRounds reads;
};

}  // namespace lockstep
