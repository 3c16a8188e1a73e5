// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A ValueLocator finds the value at a path in an actor's image, and detects when the search must be repeated.
///
/// A search records the conditions under which its result stays valid. Checking them takes a few comparisons per
/// invocation. Most conditions still hold after other elements of the same containers change. Not thread-safe.

#include "replay/history/actor_path.hpp"
#include "replay/history/change_tracker.hpp"

namespace lockstep {

class ValueLocator {
 public:
  ValueLocator(const StateDescriptor& descriptor, std::vector<PathStep> steps)
      : descriptor_(descriptor), steps_(std::move(steps)) {}

  /// Returns the value at the path given to the constructor, if it exists. `image` is the actor's memory, and is empty
  /// if the actor does not exist. Throws StateError if the image is corrupt.
  [[nodiscard]] std::optional<StateView> find(std::span<const std::byte> image);
  /// Returns false if find() need not be repeated: the value is certainly still at the same offset, or still absent.
  /// Must be called for each committed invocation.
  [[nodiscard]] bool may_have_moved(const WrittenImage& image) const;

 private:
  /// A condition that is true while the integer at `offset` is between `low` and `high`.
  struct Condition {
    std::uint64_t offset, low, high;
    bool is_byte = false;  ///< Otherwise, the integer has 32 bits.
  };
  /// A map entry that the last search did not find.
  struct MissingEntry {
    std::string_view key;
    bool is_string;
    std::uint64_t bytes;
  };

  [[nodiscard]] std::optional<StateEntry> take_step(const StateView& view, const PathStep& step,
                                                    std::span<const std::byte> image);
  void watch_entry(const StateType& map, std::string_view key, const std::optional<StateEntry>& entry);
  [[nodiscard]] bool has_missing_key(std::span<const std::byte> image, std::uint64_t offset) const;

  const StateDescriptor& descriptor_;
  std::vector<PathStep> steps_;
  bool has_actor_ = false;
  std::vector<Condition> conditions_;
  // An offset in each arena block that the last search for the value relied on. If one of these blocks is freed, the
  // search must be repeated.
  std::vector<std::uint64_t> blocks_;
  std::optional<MissingEntry> missing_;
};

}  // namespace lockstep
