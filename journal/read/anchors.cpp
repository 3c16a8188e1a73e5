// SPDX-License-Identifier: Apache-2.0
#include "journal/read/anchors.hpp"

#include <fmt/format.h>

#include <algorithm>

namespace lockstep {

DurabilityEvidence durability_evidence_of(const HardState& state, const std::optional<HashEntry>& durable_root) {
  DurabilityEvidence known{
      .state = state,
      .anchors = {Anchor{state.snapshot_index, state.snapshot_chain, "the newest snapshot"},
                  Anchor{state.durable_index, state.durable_chain, "the hard state's durable index"},
                  Anchor{0, {}, "the hash log's last durable entry"}}};
  // A member that is recovering lost batches may have its last durable batch overwritten by the leader.
  known.anchors[1].may_be_replaced = state.recovery_state == RecoveryState::recovering;
  if (!durable_root) return known;
  known.anchors[2].index = durable_root->index;
  known.anchors[2].chain = durable_root->chain;
  if (durable_root->index <= known_durable(state)) return known;
  known.state.durable_index = durable_root->index;
  known.state.durable_chain = durable_root->chain;
  known.durable_source = "the hash log";
  return known;
}

Result<DurabilityEvidence> load_durability_evidence(Disk& disk, const std::string& directory, const HardState& state) {
  const auto root = LOCKSTEP_TRY(last_durable_root(disk, directory, state.cluster_id, state.replica_id));
  return durability_evidence_of(state, root);
}

std::uint64_t known_durable(const HardState& state) {
  return std::max(state.durable_index, state.snapshot_index);
}

void observe_position(std::span<Anchor> anchors, const JournalPosition& position) {
  for (Anchor& anchor : anchors)
    if (anchor.index == position.index) anchor.observed_chain = position.chain;
}

std::vector<Finding> anchor_conflicts(std::span<const Anchor> anchors, const HardState& state,
                                      std::uint64_t first_index, const JournalPosition& last,
                                      const std::string& directory) {
  std::vector<Finding> found;
  const auto add = [&](std::uint64_t index, std::string evidence) {
    found.push_back({directory, 0, 0, index, TailClass::corrupt, std::move(evidence)});
  };
  for (const Anchor& anchor : anchors) {
    if (anchor.index > last.index)
      add(last.index + 1,
          fmt::format("the journal ends before this batch, but {} is at batch {}", anchor.source, anchor.index));
    if (anchor.is_contradicted())
      add(anchor.index,
          fmt::format("the chain hash is {} in the journal, but {} has {}: the files come from different journals",
                      anchor.observed_chain->short_hex(), anchor.source, anchor.chain.short_hex()));
  }
  if (first_index > state.snapshot_index + 1)
    add(first_index, fmt::format("the journal starts at this batch, but the newest snapshot is at batch {}: the "
                                 "batches in between are missing",
                                 state.snapshot_index));
  return found;
}

}  // namespace lockstep
