// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A TouchedDiff compares a value before and after one invocation, and reads only the parts that may differ.
///
/// `touched` is a set of 16-byte units of the arena. It must contain each unit that changed or was freed. If such a
/// unit is in a block of the old value, `touched` must also contain the pointer (link) to that block. A pointer outside
/// `touched` therefore leads to unchanged data, and is not followed. A container whose blocks were replaced, as by a
/// swap or a reallocation, is compared completely.

#include <functional>

#include "lockstep/detail/state_reader.hpp"

namespace lockstep {

class TouchedDiff {
 public:
  using Report = std::function<void(const StateDifference&)>;

  /// `path` is the path of the value. `report` may be empty.
  TouchedDiff(const detail::TouchedUnits& touched, std::string path, Report report)
      : touched_(touched), path_(std::move(path)), report_(std::move(report)) {}

  /// Reports the differences. Pass nullopt for a side on which the value does not exist. Throws StateError if an image
  /// is corrupt.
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
  // The arena blocks that the comparison read in the old (left) and new (right) value. It skips only unchanged blocks.
  Blocks left_blocks_;
  Blocks right_blocks_;
};

}  // namespace lockstep
