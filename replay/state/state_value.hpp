// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Formats the values in an actor's image for `state show` and `state diff`. The image is untrusted: all functions
/// throw StateError if it is corrupt.

#include <span>
#include <string>
#include <vector>

#include "lockstep/detail/timers.hpp"
#include "lockstep/state_view.hpp"
#include "replay/state/state_source.hpp"

namespace lockstep {

/// A printable summary of a field, element, timer or call. Large containers are abbreviated.
struct StateValue {
  std::string type;
  std::string text;        ///< One line, with the first few elements of each container.
  std::string value = {};  ///< The complete value as JSON. Empty if it has over 100 fields and elements.
  std::uint64_t size = 0;  ///< Number of fields or elements.

  [[nodiscard]] static StateValue of(const StateView& view);
  /// Returns the members of a JSON object, without braces. The text is built by hand, because a JSON library would
  /// round large decimals.
  [[nodiscard]] std::string json_members() const;
};

/// A pending timer, or a stuck call (lockstep/detail/calls.hpp).
struct StoredTimer {
  TimerSlot slot;
  std::span<const std::byte> payload;  ///< Points into the image.

  [[nodiscard]] bool is_call() const { return slot.message_type == 0; }
  /// Returns "timer ID" or "call ID".
  [[nodiscard]] std::string name() const;
  [[nodiscard]] StateValue describe(const StateSource& source) const;
  /// Compares the contents of the payloads, and ignores their offsets in the arena.
  [[nodiscard]] bool operator==(const StoredTimer& other) const;
};

/// Returns the timers and calls in an image, oldest first.
[[nodiscard]] std::vector<StoredTimer> stored_timers(std::span<const std::byte> image);
/// Returns the number of an image's calls that await their outcomes, or nullopt if there are none.
[[nodiscard]] std::optional<StateValue> open_calls(std::span<const std::byte> image);

/// Selects a part of a list.
struct Paging {
  std::uint64_t offset = 0;
  std::uint64_t limit = 50;
};

}  // namespace lockstep
