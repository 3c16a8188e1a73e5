// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The results of `state show` and `state diff`. An actor's image is untrusted: the functions that take one throw
/// StateError if it is corrupt.

#include <map>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "lockstep/detail/timers.hpp"
#include "lockstep/state_view.hpp"
#include "replay/debugger/state_source.hpp"

namespace lockstep {

/// A printable summary of a field, element, timer or call. Large containers are abbreviated.
struct StateValue {
  std::string type;
  std::string text;        ///< One line, with the first few elements of each container.
  std::string value = {};  ///< The complete value as JSON. Empty if it is too large.
  std::uint64_t size = 0;  ///< Number of fields or elements.

  /// `value` is set if it has at most 100 fields and elements, or at most `max_parts`.
  [[nodiscard]] static StateValue of(const StateView& view, std::uint64_t max_parts = 0);
  [[nodiscard]] bool operator==(const StateValue&) const = default;
};

/// Shortens the text of a value for a list, without splitting a UTF-8 character.
[[nodiscard]] std::string abbreviated(const std::string& text);

/// A pending timer, or a stuck call (actors/src/messages/calls.hpp).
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

/// One page of a list of actors, or of the parts of one value. The parts of an actor are its fields, followed by its
/// pending timers and open calls.
struct StatePage {
  /// A field that all entries have.
  struct Column {
    std::string name;  ///< The path from an entry to the field, such as `key.account`.
    std::string type;
  };
  struct Cell {
    std::string text;        ///< Abbreviated. A large container shows only its size.
    std::uint64_t size = 0;  ///< Number of fields or elements.
  };
  /// The memory of an actor, or of a value and the blocks that it owns. It includes unused capacity.
  struct Memory {
    std::uint64_t bytes = 0;
    std::optional<std::uint64_t> free_bytes = {};  ///< Set for an actor: the part of `bytes` that is in freed blocks.
  };
  struct Entry {
    std::string name;  ///< Such as `bank.Branch/3`, `accounts`, `[19]` or `timer 7`.
    std::string path;  ///< Selects the entry in show_state(). Empty for a timer or call.
    StateValue value;
    std::vector<Cell> cells = {};       ///< One for each column.
    std::optional<Memory> memory = {};  ///< Set for an actor and for a field.
  };

  StateOrigin origin = {};
  std::string path = {};
  std::optional<StateValue> value = {};                    ///< Unset if the page lists actors instead of a value.
  std::map<std::string, std::uint64_t> actor_counts = {};  ///< By type name. Set only for a list of actors.
  std::uint64_t offset = 0;
  std::uint64_t total = 0;  ///< Number of entries on all pages.
  std::vector<Entry> entries = {};
  std::vector<Column> columns = {};   ///< Set for a container of structs, and for the actors of one type.
  std::optional<Memory> memory = {};  ///< Of `value`.
  std::string memory_note = {};       ///< Says why some bytes were not counted.

  [[nodiscard]] std::string json() const;
};

/// Returns one page of the part of the state that `path` names (see StateSelection). Calls source.finish().
/// `application` may be null. Only the program that wrote the state can measure the indexes of a Table.
[[nodiscard]] Result<StatePage> show_state(StateSource& source, const std::string& path, const Paging& paging = {},
                                           const Application* application = nullptr);

/// The differences between two states. A long list of differences is returned one page at a time.
struct StateDiff {
  enum class Verdict {
    equal,
    different,
    incomplete,  ///< A replayed state could not be confirmed against the hashes that its node recorded.
  };
  struct Entry {
    std::string path;                ///< A field, an actor, or a description such as `bank.Branch/3 timer 7`.
    std::optional<StateValue> left;  ///< Empty if the entry exists only on the other side.
    std::optional<StateValue> right;
  };

  StateOrigin left = {};
  StateOrigin right = {};
  Verdict verdict = Verdict::incomplete;
  std::uint64_t offset = 0;
  bool has_more = false;
  std::vector<Entry> entries = {};

  [[nodiscard]] std::string json() const;
};

/// Compares the fields, timers and calls that `path` selects (see StateSelection). If both states are at the same
/// position of the same journal, also reports differences in raw memory and in hashes. Calls finish() on both sources.
[[nodiscard]] Result<StateDiff> diff_states(StateSource& left, StateSource& right, const std::string& path,
                                            const Paging& paging = {});

}  // namespace lockstep
