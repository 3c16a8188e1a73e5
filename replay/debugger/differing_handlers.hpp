// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Compares the evidence of two nodes, one delivery at a time. A delivery differs only if something that is hashed
/// differs. Its cause is a handler that got equal input on both nodes, and computed different results. Pure functions.
/// All pointers refer to the evidence, or to absent_record.

#include <array>
#include <cstdint>
#include <map>
#include <optional>
#include <span>
#include <vector>

#include "replay/core/evidence.hpp"

namespace lockstep {

using RecordPair = std::array<const EvidenceRecord*, 2>;
using EvidenceRecords = std::vector<const EvidenceRecord*>;

/// Replaces a record that a node does not have. It has no writes, effects or trap.
inline constexpr EvidenceRecord absent_record{.bytes = sizeof(EvidenceRecord)};

/// What one handler did on one node, without the handlers that it invoked.
struct RecordedHandler {
  const EvidenceRecord* start = nullptr;       ///< Its `invoke`. For the first handler of a delivery, its `result`.
  const EvidenceRecord* end = &absent_record;  ///< Its `output`. For the first handler of a delivery, its `result`.
  EvidenceRecords invokes = {};
  EvidenceRecords reads = {};
};

struct DifferingHandler {
  std::array<RecordedHandler, 2> sides = {};
  bool have_both_committed = false;
  RecordPair results = {};                                 ///< Of the handler's actor, for the whole delivery.
  std::array<EvidenceRecords, 2> saves = {};               ///< Of that actor's hosted objects, after the delivery.
  std::array<std::optional<ActorHeader>, 2> headers = {};  ///< Of that actor, if it has set timers.
  EvidenceRecords starts_of_actor = {};                    ///< Of all its handlers in the delivery, on the first node.
  EvidenceRecords reads_of_others = {};                    ///< Its reads of actors that run no handler in the delivery.

  [[nodiscard]] const EvidenceRecord& start() const { return *sides[0].start; }
};

/// Finds the first batch in `range` in which a delivery differs, and returns the cause of each such delivery in that
/// batch. The key is the ID of the first handler of the same actor in the delivery.
[[nodiscard]] std::map<InvocationId, DifferingHandler> differing_handlers(const Evidence& one, const Evidence& other,
                                                                          BatchRange range);

/// Returns true if an actor's hosted objects were saved with the same results in `range`.
[[nodiscard]] bool have_same_saves(const Evidence& one, const Evidence& other, const ShortAddress& actor,
                                   BatchRange range);

struct HandlerEffect {
  std::span<const std::byte> bytes = {};  ///< As in recorded_effects().
  std::uint64_t offset = 0;               ///< In the handler's output.

  bool operator==(const HandlerEffect& other) const;
};
/// Returns the effects of a record, without the report of its trap and the replies that its invoker discards.
[[nodiscard]] std::vector<HandlerEffect> handler_effects(const EvidenceRecord& record);
/// Returns the hash of the effects or the request that did not fit in a record, or 0.
[[nodiscard]] std::uint64_t hash_of_omitted(const EvidenceRecord& record);
/// Returns true if two records have the same actor, message, trap and effects. Does not compare writes.
[[nodiscard]] bool have_same_messages(const EvidenceRecord* one, const EvidenceRecord* other);

}  // namespace lockstep
