// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A ChangeTracker lists the changes that each invocation makes to one value of an actor, or to the whole actor.
///
/// The tracker keeps a copy of the arena blocks that the value owns, and remembers where the reference to each
/// block is stored. An update follows these pointers backwards, from the written bytes to the value, so its cost does
/// not depend on the size of the value. The tracker uses up to 1.25 times the memory of the actor. It does not see
/// writes that bypass the write barrier. Not thread-safe.

#include <functional>
#include <span>
#include <vector>

#include "actors/src/state/state_reader.hpp"
#include "lockstep/detail/write_observer.hpp"
#include "replay/core/actor_names.hpp"
#include "replay/debugger/invocation_record.hpp"

namespace lockstep {

/// A TouchedDiff compares a value before and after one invocation, and reads only the parts that may differ.
///
/// The caller passes `touched`, the 16-byte units of the arena that may have changed. The set must include every unit
/// that was written or freed. If such a unit lies in a block of the old value, the set must also include the pointer to
/// that block. The comparison can then skip all data behind an untouched pointer. A container whose blocks were
/// replaced, as by a swap or a reallocation, is compared completely.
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

struct WrittenRange {
  std::uint64_t offset = 0;
  std::uint64_t bytes = 0;
  WriteEvent event = WriteEvent::declare;  ///< Never `inspect`.
};

/// An actor's image after a committed invocation, and the ranges that the invocation wrote.
struct WrittenImage {
  std::span<const std::byte> bytes = {};
  std::span<const WrittenRange> writes = {};
};

class ChangeTracker {
 public:
  /// Creates a tracker for the value at `path` in an actor's state. The tracker initially assumes that the value does
  /// not exist. Call follow() to give it a starting value.
  explicit ChangeTracker(std::string path = {}) : path_(std::move(path)) {}

  /// Returns false if the value is certainly unchanged, so that update() can be skipped. The caller must check
  /// separately that the value is still at the same offset.
  [[nodiscard]] bool may_have_changed(const WrittenImage& image) const;
  /// Returns the changes since the last update. `value` views the tracked value in `image`, the actor's memory, and is
  /// nullopt if the value does not exist. For a corrupt image, returns one change that describes the corruption.
  /// `places`, unless it is null, receives the place of each changed value in the arena.
  [[nodiscard]] std::vector<FieldChange> update(const std::optional<StateView>& value, const WrittenImage& image,
                                                std::vector<WrittenRange>* places = nullptr);
  /// Like update(), but does not describe the changes.
  void follow(const std::optional<StateView>& value, const WrittenImage& image) { apply(value, image, {}); }
  /// Starts to track the whole actor in `arena`, as it was before the step that is about to commit.
  void follow_before_step(const StateDescriptor& descriptor, const Arena& arena);

 private:
  static constexpr std::uint64_t unit_bytes = detail::TouchedUnits::unit_bytes;

  std::string apply(const std::optional<StateView>& value, const WrittenImage& image,
                    const TouchedDiff::Report& report);
  [[nodiscard]] detail::TouchedUnits find_touched(const WrittenImage& image);
  void set_ref(const detail::StateBlock& block, std::uint64_t ref_at);
  void copy(const WrittenImage& image, std::uint64_t offset, std::uint64_t bytes);

  std::string path_;
  std::optional<StateView> value_;  // The tracked value's type, and its offset within copy_.
  std::vector<std::byte> copy_;     // Copy of the actor's image. Only the value and its blocks are up to date.
  // Back pointers, for finding the container that owns a written byte. There is one entry for each 16 bytes of copy_.
  // If those bytes lie in a memory block of the tracked value, the entry is the offset (divided by 16) of the pointer
  // to that block. All other entries are 0.
  std::vector<std::uint32_t> refs_;
  std::vector<bool> is_touched_;  // One flag per 16 bytes of copy_. All false outside find_touched().
};

/// Returns the changes of the step that `arena` is about to commit, if it changed at most numbers and FixedStrings in
/// the actor struct. Reads only the undo log, so such a step needs no ChangeTracker. Returns nullopt for any other
/// step.
[[nodiscard]] std::optional<std::vector<FieldChange>> plain_field_changes(const StateDescriptor& descriptor,
                                                                          const Arena& arena);

/// A ValueLocator tracks where a value, such as `accounts[19]`, is stored in an actor's memory during a replay.
///
/// Searching for the value after every invocation would be slow. Each search therefore records a few conditions that
/// are cheap to check, and is repeated only when one of them fails. Changes to other elements of the same containers
/// rarely require a new search. Not thread-safe.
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
    bool is_packed;  ///< See detail::is_packed().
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
