// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Leadership: what a cluster's replicator tells those who face clients: whether this node may stamp, and who leads if
/// it does not; and how their queries wait until it is sure that it still leads. A node that stands alone has none.
/// Written by one thread, read by any, but for `reads`.

#include <atomic>
#include <cstdint>

namespace lockstep {

/// A query that has to see all that was ever answered waits for a round that begins after it came
/// (runtime/cluster/read_index.hpp). Rounds are numbered, and go on over changes of leadership. One thread, which the
/// member's perimeter and its replicator share.
struct ReadRounds {
  std::uint64_t wanted = 0;  ///< the newest that a query waits for; the perimeter's
  std::uint64_t begun = 0;   ///< the newest that has begun; the replicator's, as is the next
  std::uint64_t passed = 0;  ///< who waits for one up to here may be answered

  /// What a query that comes now waits for.
  [[nodiscard]] std::uint64_t join() { return wanted = begun + 1; }
};

struct Leadership {
  /// This node leads, and knows all that was ever acknowledged. What is let in while it says so may still be refused by
  /// the sequencer, so nothing is decided by it: hence relaxed.
  std::atomic<bool> stamping{false};
  std::atomic<std::uint64_t> leader{0};  ///< the node that leads, as far as this one knows; 0: none is known
  ReadRounds reads;
};

}  // namespace lockstep
