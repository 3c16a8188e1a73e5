// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Converts numbers, strings and map keys between their stored bytes and text, for StateView. The stored bytes of a
/// String are its characters. Those of a struct or array are the stored bytes of its parts, without padding, and with a
/// 32-bit length before each String.

#include <compare>
#include <optional>
#include <string>
#include <string_view>

#include "lockstep/state_view.hpp"

namespace lockstep::detail {

/// Returns the underlying number type of a duration or time point. Returns any other `type` unchanged.
[[nodiscard]] const StateType& stored_type(const StateDescriptor& descriptor, const StateType& type);
/// Returns true for an integer, a bool or a Fixed.
[[nodiscard]] bool is_integer(const StateType& type);
[[nodiscard]] Int128 load_integer(const StateType& type, std::string_view bytes);
[[nodiscard]] double load_real(std::string_view bytes);
/// Returns the characters of a String or a StringKey, and nullopt for another type.
[[nodiscard]] std::optional<std::string_view> text_in(const StateType& type, std::string_view bytes);

/// These functions format a number or a String as plain text or as JSON.
[[nodiscard]] std::string scalar_text(const StateType& type, std::string_view bytes);
[[nodiscard]] std::string scalar_json(const StateType& type, std::string_view bytes);
/// Returns true for a time point or a duration whose tick is a whole number of nanoseconds.
[[nodiscard]] bool has_time_text(const StateDescriptor& descriptor, const StateType& type);
/// Formats such a value as lockstep/time.hpp does. Every clock is taken to count from 1970. Returns nullopt for another
/// type, and for a year outside 0 to 9999.
[[nodiscard]] std::optional<std::string> time_value_text(const StateDescriptor& descriptor, const StateType& type,
                                                         std::string_view bytes);
/// Returns {"hex": DIGITS}, which stands for bytes that are not text.
[[nodiscard]] std::string hex_json(std::string_view bytes);

/// Returns true if the stored bytes of a key are the same as its bytes in memory.
[[nodiscard]] bool is_packed(const StateDescriptor& descriptor, const StateType& key);
/// Appends a String that is a part of a key to the key's stored bytes.
void append_nested_string(std::string_view text, std::string& bytes);

/// Removes a key from the start of `text` and returns its stored bytes. Throws StateError if the key is invalid.
[[nodiscard]] std::string take_key(const StateDescriptor& descriptor, const StateType& type, std::string_view& text);
/// Removes `token` and the spaces before it from the start of `text`. Throws StateError if the token is missing.
void take_token(std::string_view& text, std::string_view token);
/// Compares two keys, given as their stored bytes. The order is that of the key type's defaulted operator<=>.
[[nodiscard]] std::strong_ordering compare_keys(const StateDescriptor& descriptor, const StateType& type,
                                                std::string_view a, std::string_view b);

/// A subscript such as `[id=7]`.
struct FieldSelector {
  const StatePart* field;
  std::string value;  ///< As from take_key().
};
/// Removes such a subscript from the start of `text`, if there is one. Throws StateError unless it names a number or a
/// string among the fields of `element`.
[[nodiscard]] std::optional<FieldSelector> take_selector(const StateDescriptor& descriptor, const StateType& element,
                                                         std::string_view& text);

}  // namespace lockstep::detail
