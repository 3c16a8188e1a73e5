// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Finds the names of an enum's values. g++ and clang print an enum template argument as its name if it has one, and as
/// a number otherwise. One instantiation prints all candidate values, and the text is parsed at run time.
///
/// The candidates are the values from -128 to 1023 and all powers of two. If a value has several names, only the first
/// is found.

#include <cstdint>
#include <map>
#include <string>
#include <string_view>
#include <type_traits>
#include <utility>

namespace lockstep::detail {

/// Maps names to values. An unsigned 64-bit value with its highest bit set is stored as a negative number.
using Enumerators = std::map<std::string, std::int64_t, std::less<>>;

/// The values for which the compiler is asked for a name: every integer from `first` to `last`, followed by the powers
/// of two above `last`. `powers` is the number of those powers.
struct EnumCandidates {
  std::int64_t first, last;
  int powers;

  [[nodiscard]] constexpr std::int64_t size() const { return last - first + 1 + powers; }
  [[nodiscard]] constexpr std::int64_t at(std::int64_t index) const {
    return first + index <= last ? first + index : (last + 1) << (first + index - last - 1);
  }
};

template <class Integer>
consteval EnumCandidates enum_candidates() {
  constexpr bool is_signed = std::is_signed_v<Integer>;
  if (std::is_same_v<Integer, bool>) return {0, 1, 0};
  if (sizeof(Integer) == 1) return is_signed ? EnumCandidates{-128, 127, 0} : EnumCandidates{0, 255, 0};
  return {is_signed ? -128 : 0, 1023, static_cast<int>(sizeof(Integer)) * 8 - (is_signed ? 11 : 10)};
}

template <auto... Values>
consteval const char* print_values() {
  return __PRETTY_FUNCTION__;
}

// clang rejects a value outside the range of an enum that has no fixed underlying type. Such candidate values are
// harmless here, because they are only printed.
#pragma GCC diagnostic push
#if defined(__clang__) && __clang_major__ < 20
#pragma clang diagnostic ignored "-Wenum-constexpr-conversion"
#endif
template <class E, class Integer, std::int64_t... Index>
consteval const char* print_candidates(std::integer_sequence<std::int64_t, Index...>) {
  constexpr EnumCandidates candidates = enum_candidates<Integer>();
  return print_values<__builtin_bit_cast(E, static_cast<Integer>(candidates.at(Index)))...>();
}
#pragma GCC diagnostic pop

[[nodiscard]] Enumerators parse_enumerators(std::string_view printed, const EnumCandidates& candidates);

template <class E>
[[nodiscard]] Enumerators enumerators_of() {
  using Integer = std::underlying_type_t<E>;
  // This assertion always holds. Looking up a name in E forces the compiler to instantiate E's enumerators, which is
  // needed if E is a member of a template.
  static_assert(!requires { E::lockstep_absent_enumerator; });
  constexpr EnumCandidates candidates = enum_candidates<Integer>();
  return parse_enumerators(print_candidates<E, Integer>(std::make_integer_sequence<std::int64_t, candidates.size()>{}),
                           candidates);
}

}  // namespace lockstep::detail
