// SPDX-License-Identifier: Apache-2.0
#pragma once

/// An anchor is the index and chain hash of a durable batch, recorded outside the segments. The newest snapshot, the
/// hard state and the hash log each provide one. A journal that ends before an anchor has lost data, even if its tail
/// looks clean. A different chain hash at an anchor means that the files come from different journals.

#include <array>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "journal/disk/disk.hpp"
#include "journal/format/batch.hpp"
#include "journal/format/hard_state.hpp"
#include "journal/format/hash_log.hpp"
#include "journal/read/tail_classification.hpp"

namespace lockstep {

struct Anchor {
  std::uint64_t index = 0;  ///< Index of a batch recorded as durable; 0 if there is none.
  Digest chain;
  std::string_view source;
  std::optional<Digest> observed_chain = std::nullopt;  ///< The chain hash found in the journal at `index`.
  bool may_be_replaced = false;  ///< A new leader could overwrite the batch, so a different hash is not an error.

  /// Returns true if the journal has a conflicting batch at `index`.
  [[nodiscard]] bool is_contradicted() const {
    return index != 0 && observed_chain && *observed_chain != chain && !may_be_replaced;
  }
};

/// The batches that the hard state, the snapshot and the hash log record as durable. A journal that lacks one of these
/// batches has lost data.
struct DurabilityEvidence {
  HardState state;  ///< The hard state, with durable_index raised if the hash log records a later batch as durable.
  std::array<Anchor, 3> anchors;
  std::string_view durable_source = "the hard state";  ///< Where the durable index came from, for error messages.
};
[[nodiscard]] DurabilityEvidence durability_evidence_of(const HardState& state,
                                                        const std::optional<HashEntry>& durable_root);
/// Collects the batches that `state` and the hash log record as durable. If a node is still writing the journal, call
/// this before reading segments.
[[nodiscard]] Result<DurabilityEvidence> load_durability_evidence(Disk& disk, const std::string& directory,
                                                                  const HardState& state);

/// Returns the highest batch known to be durable: the maximum of the durable index and the snapshot index.
[[nodiscard]] std::uint64_t known_durable(const HardState& state);

/// Call for each position of a journal scan. If one of `anchors` (batches recorded as durable) names the same batch,
/// stores the scanned chain hash in it, for anchor_conflicts() to compare.
void observe_position(std::span<Anchor> anchors, const JournalPosition& position);

/// Checks that a journal spanning `first_index` to `last` agrees with the batches recorded as durable (`anchors`) and
/// leaves no gap after the snapshot. Returns the violations. Call observe_position() for every position first.
[[nodiscard]] std::vector<Finding> anchor_conflicts(std::span<const Anchor> anchors, const HardState& state,
                                                    std::uint64_t first_index, const JournalPosition& last,
                                                    const std::string& directory);

}  // namespace lockstep
