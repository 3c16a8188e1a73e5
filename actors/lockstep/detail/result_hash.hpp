// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Hashes the result of a hosted class's apply() by its value. No address, padding or unused capacity enters the hash,
/// so it is the same on every node. docs/reference/hosted.md lists the types.

#include <algorithm>
#include <bit>
#include <cstdint>
#include <iterator>
#include <string_view>
#include <tuple>
#include <type_traits>
#include <variant>

#include "lockstep/detail/digest.hpp"
#include "lockstep/detail/persistent.hpp"

namespace lockstep::detail {

enum class ResultShape { opaque, integer, floating, text, bytes, range, expected, optional, variant, tuple, fields };

template <class T>
inline constexpr bool is_std_variant = false;
template <class... Alternatives>
inline constexpr bool is_std_variant<std::variant<Alternatives...>> = true;

template <class T>
concept OptionalResult = requires(const T& value) {
  value.has_value();
  *value;
};

/// A value type of the SDK or of std::chrono that is only a number, such as a Fixed or a duration.
template <class T>
concept WrappedNumber = Container<T> && std::has_unique_object_representations_v<T>;

template <class T>
consteval ResultShape shape_of_result() {
  using enum ResultShape;
  if constexpr (std::is_integral_v<T> || std::is_enum_v<T> || is_one_of<T, Int128, UInt128>) {
    return integer;
  } else if constexpr (is_one_of<T, float, double>) {
    return floating;
  } else if constexpr (std::is_scalar_v<T>) {
    return std::is_same_v<T, const char*> ? text : opaque;
  } else if constexpr (std::is_convertible_v<const T&, std::string_view>) {
    return text;
  } else if constexpr (std::ranges::forward_range<const T>) {
    return range;
  } else if constexpr (OptionalResult<T>) {
    return requires { typename T::unexpected_type; } ? expected : optional;
  } else if constexpr (is_std_variant<T>) {
    return variant;
  } else if constexpr (requires(const T& value) { std::get<0>(value); }) {
    return tuple;
  } else if constexpr (Container<T>) {
    return WrappedNumber<T> ? bytes : opaque;
  } else {
    return own_fault<T>() == StateFault::none ? fields : opaque;
  }
}

/// Returns the types of the values inside a T, as a TypeList.
template <class T>
consteval auto parts_of_result() {
  constexpr ResultShape shape = shape_of_result<T>();
  if constexpr (shape == ResultShape::range) {
    return TypeList<std::ranges::range_value_t<const T>>{};
  } else if constexpr (shape == ResultShape::expected) {
    return TypeList<typename T::value_type, typename T::error_type>{};
  } else if constexpr (shape == ResultShape::optional) {
    return TypeList<decltype(*std::declval<const T&>())>{};
  } else if constexpr (shape == ResultShape::variant || shape == ResultShape::tuple) {
    return []<template <class...> class Of, class... Parts>(Of<Parts...>*) {
      return TypeList<Parts...>{};
    }(static_cast<T*>(nullptr));
  } else if constexpr (shape == ResultShape::fields) {
    return FieldTypes<T>{};
  } else {
    return TypeList<>{};
  }
}

/// `Outer` lists the enclosing types. A type that contains itself is not hashed.
template <class T, class... Outer>
consteval bool can_hash_result();

template <class... Outer, class... Parts>
consteval bool can_hash_results(TypeList<Parts...>) {
  return (can_hash_result<std::remove_cvref_t<Parts>, Outer...>() && ...);
}

template <class T, class... Outer>
consteval bool can_hash_result() {
  if constexpr (std::is_void_v<T>) {
    return true;
  } else if constexpr (is_one_of<T, Outer...> || shape_of_result<T>() == ResultShape::opaque) {
    return false;
  } else if constexpr (std::is_pointer_v<T>) {
    return sizeof...(Outer) == 0;  // Beside a length, the text need not end with a null character.
  } else {
    return can_hash_results<T, Outer...>(parts_of_result<T>());
  }
}

template <class T>
concept HashableResult = can_hash_result<std::remove_cvref_t<T>>();

/// Detects accidents, and is not meant to resist an attacker. A change of one word always changes the hash.
class ResultHash {
 public:
  explicit ResultHash(std::uint64_t seed = 0) : hash_(seed) {}

  [[nodiscard]] std::uint64_t value() const { return hash_; }

  template <class T>
  void add(const T& value) {
    constexpr ResultShape shape = shape_of_result<T>();
    if constexpr (shape == ResultShape::integer) {
      add_integer(value);
    } else if constexpr (shape == ResultShape::floating) {
      // The bits of a NaN differ between processors.
      add_word(__builtin_isnan(value) ? UINT64_MAX : std::bit_cast<std::uint64_t>(static_cast<double>(value)));
    } else if constexpr (shape == ResultShape::text) {
      add_word(xxh3_64(std::as_bytes(std::span<const char>(text_of(value)))));
    } else if constexpr (shape == ResultShape::bytes) {
      add_word(xxh3_64(std::as_bytes(std::span(&value, 1))));
    } else if constexpr (shape == ResultShape::range) {
      add_range(value);
    } else if constexpr (shape == ResultShape::expected || shape == ResultShape::optional) {
      add_optional(value);
    } else if constexpr (shape == ResultShape::variant) {
      add_word(value.index());
      std::visit([this](const auto& alternative) { this->add(alternative); }, value);
    } else if constexpr (shape == ResultShape::tuple) {
      std::apply([&](const auto&... parts) { (this->add(parts), ...); }, value);
    } else {
      with_fields(value, [&](const auto&... fields) { (this->add(fields), ...); });
    }
  }

 private:
  void add_word(std::uint64_t word) { hash_ = std::rotl((hash_ + word + 1) * 0x9E3779B97F4A7C15U, 29); }

  /// Does not extend the sign, which a `char` has only on some machines.
  template <class T>
  void add_integer(T value) {
    if constexpr (sizeof(T) == sizeof(UInt128)) {
      add_word(static_cast<std::uint64_t>(value));
      add_word(static_cast<std::uint64_t>(static_cast<UInt128>(value) >> 64U));
    } else {
      add_word(static_cast<std::uint64_t>(value) & (UINT64_MAX >> (64 - 8 * sizeof(T))));
    }
  }

  template <class T>
  static std::string_view text_of(const T& value) {
    if constexpr (std::is_array_v<T>) {
      return {std::begin(value), std::ranges::find(value, '\0')};  // The rest may be uninitialised.
    } else if constexpr (std::is_pointer_v<T>) {
      return value == nullptr ? "" : value;
    } else {
      return value;
    }
  }

  template <class T>
  void add_range(const T& range) {
    using Element = std::ranges::range_value_t<const T>;
    std::uint64_t total = 0;
    for (auto&& element : range) {
      // The order of an unordered container depends on its history and on the standard library.
      if constexpr (requires { typename T::hasher; }) {
        ResultHash alone;
        alone.add<Element>(element);
        total += alone.value();
      } else {
        add<Element>(element);
        total += 1;
      }
    }
    add_word(total);
  }

  template <class T>
  void add_optional(const T& value) {
    add_integer(value.has_value());
    if constexpr (!std::is_void_v<decltype(*value)>) {
      if (value.has_value()) add(*value);
    }
    if constexpr (shape_of_result<T>() == ResultShape::expected) {
      if (!value.has_value()) add(value.error());
    }
  }

  std::uint64_t hash_;
};

}  // namespace lockstep::detail
