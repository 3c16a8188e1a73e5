// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A TouchedDiff compares a value before and after one invocation, and reads only the parts that may differ.
///
/// The caller passes `touched`, the 16-byte units of the arena that may have changed. The set must include every unit
/// that was written or freed. If such a unit lies in a block of the old value, the set must also include the pointer to
/// that block. The comparison can then skip all data behind an untouched pointer. A container whose blocks were
/// replaced, as by a swap or a reallocation, is compared completely.

#include <functional>

#include "lockstep/detail/state_reader.hpp"

namespace lockstep {

class TouchedDiff {
 public:
  using Report = std::function<void(const StateDifference&)>;

  /// Prepares to compare the value at `path`. `report`, if set, is called for each difference.
  TouchedDiff(const detail::TouchedUnits& touched, std::string path, Report report)
      : touched_(touched), path_(std::move(path)), report_(std::move(report)) {}

  /// Reports the differences between the old value (`left`) and the new one (`right`). Pass nullopt if the value did
  /// not exist at that time. Throws StateError if the actor's memory is corrupt.
  void compare(const std::optional<StateView>& left, const std::optional<StateView>& right);

  /// removed_blocks() returns the arena blocks that only the old value owns, and added_blocks() those that only the new
  /// value owns. A block is in both results if the pointer to it is now stored at a different offset.
  [[nodiscard]] std::vector<detail::StateBlock> removed_blocks() { return subtract(left_blocks_, right_blocks_); }
  [[nodiscard]] std::vector<detail::StateBlock> added_blocks() { return subtract(right_blocks_, left_blocks_); }

 private:
  using Blocks = std::vector<detail::StateBlock>;
  using Reader = detail::StateReader;

  [[nodiscard]] static Blocks subtract(Blocks& from, Blocks& other);
  static void collect_blocks(const StateView& value, Blocks& blocks);

  void compare_values(const StateView& left, const StateView& right);
  void compare_entries(const std::optional<StateEntry>& left, const std::optional<StateEntry>& right);
  void compare_slots(const Reader& left, const Reader& right);
  void compare_streams(const Reader& left, const Reader& right);
  void compare_maps(const StateView& left, const StateView& right);
  void merge(std::vector<StateEntry> lefts, std::vector<StateEntry> rights);
  void report_difference(const std::optional<StateView>& left, const std::optional<StateView>& right) const;

  const detail::TouchedUnits& touched_;
  std::string path_;
  Report report_;
  std::vector<const StateEntry*> trail_;  // The entries that lead to the current value, outermost first.
  // The arena blocks that the comparison visited in the old (left) and new (right) value. All others are unchanged.
  Blocks left_blocks_;
  Blocks right_blocks_;
};

}  // namespace lockstep
