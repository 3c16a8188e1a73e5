// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A ValueLocator tracks where a value, such as `accounts[19]`, is stored in an actor's memory during a replay.
///
/// Searching for the value after every invocation would be slow. Each search therefore records a few conditions that
/// are cheap to check, and is repeated only when one of them fails. Changes to other elements of the same containers
/// rarely require a new search. Not thread-safe.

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
  /// An assumption behind the last find(): the integer at `offset` in the actor's memory is between `low` and `high`.
  /// If a write breaks the assumption, the value may have moved.
  struct Condition {
    std::uint64_t offset, low, high;
    bool is_byte = false;  ///< True if the integer has 8 bits, false if it has 32.
  };
  /// A map key on the path that the last find() did not find. find() must be repeated if a handler inserts that key.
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
  // The arena blocks through which the last find() reached the value, each identified by an offset inside it. If one
  // of them is freed, the value may have moved, so find() must be repeated.
  std::vector<std::uint64_t> blocks_;
  std::optional<MissingEntry> missing_;
};

}  // namespace lockstep
