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
  std::uint64_t index = 0;  ///< 0 if there is no anchor.
  Digest chain;
  std::string_view source;
  std::optional<Digest> observed_chain = std::nullopt;  ///< The chain hash found in the journal at `index`.
  bool may_be_replaced = false;  ///< A new leader may overwrite the batch, so a mismatch is allowed.

  /// Returns true if the journal has a conflicting batch at `index`.
  [[nodiscard]] bool is_contradicted() const {
    return index != 0 && observed_chain && *observed_chain != chain && !may_be_replaced;
  }
};

/// The information from outside the segments that a journal is validated against.
struct DurabilityEvidence {
  HardState state;  ///< Its durable index is raised to that of the hash log, if higher.
  std::array<Anchor, 3> anchors;
  std::string_view durable_source = "the hard state";  ///< Source of known_durable(state), for messages.
};
[[nodiscard]] DurabilityEvidence durability_evidence_of(const HardState& state,
                                                        const std::optional<HashEntry>& durable_root);
/// Combines `state` with the hash log's last durable entry. On a live journal, call this before reading segments.
[[nodiscard]] Result<DurabilityEvidence> load_durability_evidence(Disk& disk, const std::string& directory,
                                                                  const HardState& state);

/// Returns the highest batch known to be durable: the maximum of the durable index and the snapshot index.
[[nodiscard]] std::uint64_t known_durable(const HardState& state);

/// Records the journal's chain hash in each anchor at `position`.
void observe_position(std::span<Anchor> anchors, const JournalPosition& position);

/// Reports anchors that conflict with a journal spanning `first_index` to `last`, and any gap between the snapshot and
/// `first_index`. Call observe_position() for every position first.
[[nodiscard]] std::vector<Finding> anchor_conflicts(std::span<const Anchor> anchors, const HardState& state,
                                                    std::uint64_t first_index, const JournalPosition& last,
                                                    const std::string& directory);

}  // namespace lockstep
