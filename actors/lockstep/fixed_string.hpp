// SPDX-License-Identifier: Apache-2.0
#pragma once

/// FixedString is a byte string of at most `Capacity` bytes, like VARCHAR in SQL. It takes Capacity + 1 bytes in the
/// struct that holds it, and allocates nothing. Unlike a String, it is a plain value that can be copied, and used
/// outside a handler. It has no encoding and compares as unsigned bytes.
///
///     lockstep::FixedString<24> name;
///     if (!name.fits(text)) return cx.refuse<TooLong>();
///     name = text;
///
/// A text that does not fit is never truncated. It is a trap (TrapKind::misuse).

#include <compare>
#include <concepts>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <string_view>

#include "lockstep/detail/elements.hpp"
#include "lockstep/detail/text_argument.hpp"

namespace lockstep {

/// An inline string of at most `Capacity` bytes (1 to 255). It can be copied, and used outside a handler. Assigning a
/// longer text traps with TrapKind::misuse, so check a client's text with fits().
template <std::size_t Capacity>
class FixedString {
  static_assert(Capacity >= 1 && Capacity <= 255,
                "lockstep: a FixedString holds 1 to 255 bytes; use lockstep::String for a longer text");

 public:
  FixedString() = default;
  FixedString(const char* text) { append(text); }
  /// Takes a string field of a message, as do the functions below. An absent field is an empty text.
  FixedString(const detail::MessageString auto* field) { append(field); }
  /// Takes a std::string_view, a std::string, a String or any other FixedString.
  template <std::convertible_to<std::string_view> Text>
    requires requires(const Text& text) { text.size(); }
  FixedString(const Text& text) {
    append(text);
  }

  /// Differs from the assignment of a FixedString only in that tests can report the use of an earlier view().
  template <std::convertible_to<std::string_view> Text>
    requires(!std::same_as<Text, FixedString> && std::convertible_to<const Text&, FixedString>)
  FixedString& operator=(const Text& text) {
    *this = FixedString(text);
    detail::invalidate(chars_, 1);
    return *this;
  }

  [[nodiscard]] static constexpr std::size_t capacity() { return Capacity; }
  [[nodiscard]] static constexpr bool fits(detail::TextArgument text) { return text.size() <= Capacity; }

  [[nodiscard]] std::string_view view() const { return {detail::invalidatable(chars_, size_), size_}; }
  operator std::string_view() const { return view(); }
  [[nodiscard]] std::size_t size() const { return size_; }
  [[nodiscard]] bool empty() const { return size_ == 0; }

  /// Traps with TrapKind::misuse if the result would exceed `Capacity` bytes.
  void append(detail::TextArgument text) {
    if (text.size() > Capacity - size_) [[unlikely]]
      detail::trap(TrapKind::misuse, "the text is longer than its FixedString; check it with fits()", Capacity);
    text.copy(chars_ + size_, text.size());
    size_ = static_cast<std::uint8_t>(size_ + text.size());
    detail::invalidate(chars_, 1);
  }
  FixedString& operator+=(detail::TextArgument text) {
    append(text);
    return *this;
  }
  void clear() {
    *this = FixedString();
    detail::invalidate(chars_, 1);
  }

  template <std::size_t Other>
  [[nodiscard]] bool operator==(const FixedString<Other>& other) const {
    return view() == other.view();
  }
  template <std::size_t Other>
  [[nodiscard]] std::strong_ordering operator<=>(const FixedString<Other>& other) const {
    return view() <=> other.view();
  }
  [[nodiscard]] bool operator==(std::string_view other) const { return view() == other; }
  [[nodiscard]] bool operator==(const detail::MessageString auto* field) const {
    return view() == std::string_view(detail::TextArgument(field));
  }
  [[nodiscard]] std::strong_ordering operator<=>(std::string_view other) const { return view() <=> other; }

 private:
  std::uint8_t size_ = 0;
  char chars_[Capacity] = {};  // Unused bytes are zero.
};

template <std::size_t Capacity>
struct ContainerTraits<FixedString<Capacity>> {
  static constexpr std::string_view kind = "fixed_string/1";
  static constexpr std::uint64_t parameter = Capacity;
  using Elements = TypeList<>;
};

}  // namespace lockstep
