// SPDX-License-Identifier: Apache-2.0
#pragma once

/// StateView reads one value in an actor's image (the used bytes of its arena). It needs only the image and the
/// StateDescriptor, and not the actor's code.
///
///     const lockstep::StateView branch(descriptor, image);
///     const auto cents = branch["accounts[19].cents"].as<std::int64_t>();
///
/// A path consists of field names and subscripts. A subscript is an index, a Pool slot, or a key as text() prints it:
/// `[19]`, `["alice"]`, `[{price: 1.50, id: 7}]`. An Optional needs no step in a path: the path continues into its
/// value. In the saved form of a Hosted, `[id=7]` selects the first element of a Vector that has that value in a field.
///
/// The image is untrusted. Any function throws StateError if it meets a reference that is out of bounds, a cycle, or
/// more than `max_depth` levels of nesting. The descriptor and the image must outlive the view and stay unchanged.
/// Views are cheap to copy and thread-safe.

#include <concepts>
#include <cstddef>
#include <cstdint>
#include <limits>
#include <optional>
#include <span>
#include <stdexcept>
#include <string>
#include <string_view>
#include <vector>

#include "lockstep/state_descriptor.hpp"

namespace lockstep {

/// Reports a corrupt image, an invalid path, or a value of another type than requested.
class StateError : public std::runtime_error {
 public:
  using std::runtime_error::runtime_error;
};

struct StateEntry;

/// Identifies the field or element that contains a given byte of an actor's memory.
struct StateLocation {
  std::string path;
  bool in_value = true;  ///< False if the byte is in unused capacity or bookkeeping data of the container at `path`.
};

namespace detail {
class StateConverter;
class StateReader;
void copy_state(const StateView& old, const StateTable& table, std::byte* object);
}  // namespace detail

/// A read-only view of one value in an actor's image. The image and its StateDescriptor must outlive the view and stay
/// unchanged. A corrupt image, an invalid path or a wrong type throws StateError.
class StateView {
 public:
  static constexpr std::uint32_t max_depth = 256;
  static constexpr std::uint64_t all = UINT64_MAX;

  /// Creates a view of an actor's whole state. `image` is the actor's memory, and `descriptor` describes its layout.
  StateView(const StateDescriptor& descriptor, std::span<const std::byte> image);
  /// Views a value of the descriptor's root type that starts `offset` bytes into the image.
  StateView(const StateDescriptor& descriptor, std::span<const std::byte> image, std::uint64_t offset);
  StateView(StateDescriptor&&, std::span<const std::byte>) = delete;

  [[nodiscard]] const StateDescriptor& descriptor() const { return *descriptor_; }
  [[nodiscard]] const StateType& type() const { return *type_; }
  /// Returns the position of the value in the image, in bytes.
  [[nodiscard]] std::uint64_t offset() const { return offset_; }

  /// Returns the value at `path`, or nullopt if an element on the path is absent. A lookup in a Map with struct keys
  /// may take linear time, because the key's operator< is not available here.
  [[nodiscard]] std::optional<StateView> find(std::string_view path) const;
  /// Like find(), but throws StateError if an element is absent.
  [[nodiscard]] StateView operator[](std::string_view path) const;

  /// Returns the number of fields or elements. It is 0 or 1 for an Optional, and 0 for a number or a String.
  [[nodiscard]] std::uint64_t size() const;
  /// Returns at most `limit` fields or elements, after skipping `first`. A HashMap is sorted by key on each call.
  [[nodiscard]] std::vector<StateEntry> entries(std::uint64_t first = 0, std::uint64_t limit = all) const;

  /// Returns the value as an integer, bool, double or std::string_view. Throws StateError if it does not fit. For a
  /// Fixed, the integer is Fixed::units(). For a duration or time point, it is the number of ticks.
  template <class T>
  [[nodiscard]] T as() const {
    if constexpr (std::same_as<T, std::string_view>) {
      return string();
    } else if constexpr (detail::is_one_of<T, Int128, UInt128>) {
      return static_cast<T>(wide_integer(std::same_as<T, Int128>));
    } else if constexpr (std::same_as<T, double>) {
      return real();
    } else {
      static_assert(std::integral<T>,
                    "lockstep: StateView::as() needs an integer, bool, double or std::string_view; use copy_to() for "
                    "other types");
      return static_cast<T>(integer(std::numeric_limits<T>::min(), std::numeric_limits<T>::max()));
    }
  }

  /// Returns the name of an enum's value, or "" if the value has no name.
  [[nodiscard]] std::string_view enumerator() const;

  /// Stores the value in `target`, which may be any state type. The value is converted in the same way as a field in an
  /// upgrade, which runs the migrate() hooks of any structs in `target`. Call only in a migrate() hook. An impossible
  /// conversion cancels the upgrade.
  template <Persistent T>
  void copy_to(T& target) const {
    detail::copy_state(*this, detail::state_table<T>(), reinterpret_cast<std::byte*>(&target));
  }

  /// Returns the value on one line, with at most `limit` elements of each container. With a limit, a stream shows only
  /// the range of its event numbers, and a HashMap of over 10,000 entries shows any keys instead of the lowest.
  [[nodiscard]] std::string text(std::uint64_t limit = all) const;
  /// How json() writes a time point or a duration.
  enum class Times : std::uint8_t { as_text, as_ticks };
  /// Returns the whole value as JSON. A map or Table is an array of {"key", "value"}, and a Pool an array of {"index",
  /// "generation", "value"}. A String that is not UTF-8 is {"hex"}. Infinity, NaN, times and durations are strings.
  /// A stream is an array of {"number", "value"}, and an event is {"type", "fields"}.
  [[nodiscard]] std::string json(Times times = Times::as_text) const;

  /// Returns the innermost part of this value that owns byte `image_offset`, or nullopt. Visits every element.
  [[nodiscard]] std::optional<StateLocation> locate(std::uint64_t image_offset) const;

 private:
  friend class detail::StateConverter;
  friend class detail::StateReader;

  [[nodiscard]] std::string_view string() const;
  [[nodiscard]] double real() const;
  [[nodiscard]] Int128 wide_integer(bool is_signed) const;
  [[nodiscard]] Int128 integer(Int128 min, Int128 max) const;

  const StateDescriptor* descriptor_;
  std::span<const std::byte> image_;
  const StateType* type_;
  std::uint64_t offset_;
  std::uint32_t depth_ = 0;
  bool is_saved_ = false;  // The value is a part of a saved form.
};

/// A field of a struct or an element of a container.
struct StateEntry {
  StateView value;
  std::string_view name = {};               ///< Set for a field.
  std::optional<StateView> key = {};        ///< Set in a Map or HashMap.
  std::optional<std::uint64_t> index = {};  ///< Set in an array, Vector, Ring or Pool. In a stream, the event number.
  std::uint32_t generation = 0;             ///< Set in a Pool. With `index`, it forms the object's Handle.

  /// Returns the path of the entry, given the path of its struct or container.
  [[nodiscard]] std::string path(const std::string& parent = {}) const;
};

/// One value that differs between two states, as diff() reports it.
struct StateDifference {
  std::string path;
  std::optional<StateView> left;  ///< Empty if the element exists only in the right-hand state.
  std::optional<StateView> right;

  /// Returns a line such as `accounts[19]: 50 != 51`.
  [[nodiscard]] std::string text() const;
};

/// Returns the first `limit` values that differ. Does not compare timers, container capacities or block offsets, so the
/// result can be empty even if the two states have different hashes. Throws StateError if the two views have different
/// types. In a saved form, the elements of a Vector are matched by their values, so an insertion is one difference.
[[nodiscard]] std::vector<StateDifference> diff(const StateView& left, const StateView& right,
                                                std::uint64_t limit = StateView::all);

}  // namespace lockstep
