// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A ChangeTracker lists the changes that each invocation makes to one value of an actor, or to the whole actor.
///
/// The tracker keeps a copy of the arena blocks that the value owns, and remembers where the pointer (link) to each
/// block is stored. An update follows these pointers backwards, from the written bytes to the value, so its cost does
/// not depend on the size of the value. The tracker uses up to 1.25 times the memory of the actor. It does not see
/// writes that bypass the write barrier. Not thread-safe.

#include <span>
#include <vector>

#include "lockstep/detail/write_observer.hpp"
#include "replay/history/invocation_record.hpp"
#include "replay/history/touched_diff.hpp"

namespace lockstep {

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
  [[nodiscard]] std::vector<FieldChange> update(const std::optional<StateView>& value, const WrittenImage& image);
  /// Like update(), but does not describe the changes.
  void follow(const std::optional<StateView>& value, const WrittenImage& image) { apply(value, image, {}); }

 private:
  static constexpr std::uint64_t unit_bytes = detail::TouchedUnits::unit_bytes;

  std::string apply(const std::optional<StateView>& value, const WrittenImage& image,
                    const TouchedDiff::Report& report);
  [[nodiscard]] detail::TouchedUnits find_touched(const WrittenImage& image);
  void set_link(const detail::StateBlock& block, std::uint64_t link_at);
  void copy(const WrittenImage& image, std::uint64_t offset, std::uint64_t bytes);

  std::string path_;
  std::optional<StateView> value_;  // The tracked value's type, and its offset within copy_.
  std::vector<std::byte> copy_;     // Copy of the actor's image. Only the value and its blocks are up to date.
  // Back pointers, for finding the container that owns a written byte. There is one entry for each 16 bytes of copy_.
  // If those bytes lie in a memory block of the tracked value, the entry is the offset (divided by 16) of the pointer
  // to that block. All other entries are 0.
  std::vector<std::uint32_t> links_;
  std::vector<bool> is_touched_;  // One flag per 16 bytes of copy_. All false outside find_touched().
};

}  // namespace lockstep
