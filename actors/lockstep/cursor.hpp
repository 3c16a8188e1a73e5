// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A sweep is an iteration over a large container that is spread over several handler calls. A Cursor records how far
/// the sweep has got. Store the cursor in the actor's state, and pass it to the sweep() function of a Map, HashMap,
/// Pool or Ring.
///
///     lockstep::Cursor<std::uint64_t> cursor;
///     const bool done = accounts.sweep(cursor, 1000, [](std::uint64_t id, std::int64_t& balance) { ++balance; });
///
/// The container may change between calls and inside the visitor. An element that exists for the whole sweep is visited
/// exactly once. An element that is inserted during the sweep is visited only if it is ahead of the cursor.

#include "lockstep/optional.hpp"

namespace lockstep {

/// The position of an iteration that spans several handler calls. For a Map or HashMap, `K` is the key type. For a Pool
/// or Ring, use `Cursor<>`.
template <class K = std::uint32_t>
struct Cursor {
  Optional<K> last;  ///< Key or position of the last visited element.

  /// Returns true if sweep() has started to iterate over the container and has not yet reached its end.
  [[nodiscard]] bool active() const { return last.has_value(); }
  /// Makes the next call of sweep() start from the beginning.
  void reset() { last.reset(); }
};

}  // namespace lockstep
