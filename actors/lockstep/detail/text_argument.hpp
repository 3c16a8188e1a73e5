// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Lets a string field of a message stand wherever a String, a FixedString or a key takes a text.

#include <concepts>
#include <cstddef>
#include <iterator>
#include <string_view>

namespace lockstep::detail {

/// The type to which the accessor of a message's string field returns a pointer.
template <class T>
concept MessageString = requires(const T& field) { field.string_view(); };

/// A parameter that takes what a std::string_view does, and a string field. An absent field is an empty text.
struct TextArgument : std::string_view {
  TextArgument() = default;
  constexpr TextArgument(const char* chars, std::size_t count) : std::string_view(chars, count) {}
  template <std::contiguous_iterator Iterator, std::sized_sentinel_for<Iterator> End>
  constexpr TextArgument(Iterator first, End last) : std::string_view(first, last) {}
  template <class Text>
    requires std::convertible_to<const Text&, std::string_view>
  [[gnu::always_inline]] constexpr TextArgument(const Text& text) : std::string_view(convert(text)) {}
  template <MessageString Field>
  TextArgument(const Field* field) : std::string_view(field != nullptr ? field->string_view() : std::string_view()) {}

 private:
  [[gnu::always_inline]] static constexpr std::string_view convert(std::string_view text) { return text; }
};

}  // namespace lockstep::detail
