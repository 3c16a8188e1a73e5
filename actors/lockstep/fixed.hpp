// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Fixed<D> is a fixed-point number with D decimal places, for money, prices and rates. It stores an int64 count of
/// 10^-D units, so the range is about +-92 billion for D = 8. Each operation is exact or takes a rounding mode.
/// Overflow throws std::overflow_error and division by zero throws std::domain_error. A handler can catch these
/// exceptions, for example to reject a client's amount. If it does not, it traps. Only to_string() and split()
/// allocate.
///
///     using Money = lockstep::Fixed<2>;
///     const auto price = Money::parse("19.99");  // nullopt if invalid.
///     Money total = *price * 3;                  // Exact.
///     Money tax = total.times(Fixed<4>::of_units(725), lockstep::Rounding::half_even);  // 7.25%.

#include <fmt/format.h>

#include <charconv>
#include <compare>
#include <concepts>
#include <cstdint>
#include <optional>
#include <ranges>
#include <span>
#include <stdexcept>
#include <string>
#include <string_view>
#include <vector>

#include "lockstep/detail/persistent.hpp"

namespace lockstep {

/// How Fixed rounds an inexact result. These are the five rounding directions of IEEE 754-2019, section 4.3.
enum class Rounding : std::uint8_t {
  half_even,    ///< To nearest, ties to even (banker's rounding).
  half_away,    ///< To nearest, ties away from zero.
  toward_zero,  ///< Truncate.
  floor,        ///< Towards negative infinity.
  ceiling,      ///< Towards positive infinity.
};

namespace detail {

[[noreturn, gnu::cold, gnu::noinline]] inline void throw_overflow() {
  throw std::overflow_error("lockstep::Fixed: the result or an operand does not fit into 64 bits");
}

[[nodiscard]] constexpr std::int64_t power_of_ten(unsigned digits) {
  std::int64_t power = 1;
  for (unsigned i = 0; i < digits; ++i) power *= 10;
  return power;
}

[[nodiscard]] constexpr std::int64_t narrow(Int128 value) {
  if (value > INT64_MAX || value < INT64_MIN) throw_overflow();
  return static_cast<std::int64_t>(value);
}

/// A parameter that takes an integer of any type. It rejects a floating-point number, and an integer that does not fit.
struct WholeNumber {
  template <std::convertible_to<std::int64_t> Number>
  constexpr WholeNumber(Number number) : value(static_cast<std::int64_t>(number)) {
    static_assert(!std::floating_point<Number>,
                  "lockstep: Fixed would drop the fraction of this floating-point number; pass an integer, or pass a "
                  "Fixed to times(), divided_by() or times_ratio()");
    if constexpr (std::is_unsigned_v<Number> || is_one_of<Number, Int128, UInt128>) {
      const bool has_changed = static_cast<Number>(value) != number || (value < 0 && number > Number{});
      if (has_changed) throw_overflow();
    }
  }

  std::int64_t value;
};

/// Returns the rounded quotient. `denominator` must not be zero.
[[nodiscard]] constexpr Int128 divide(Int128 numerator, Int128 denominator, Rounding rounding) {
  if (denominator < 0) {
    numerator = -numerator;
    denominator = -denominator;
  }
  const Int128 quotient = numerator / denominator;
  const Int128 rest = numerator % denominator;
  if (rest == 0) return quotient;
  const Int128 away = numerator < 0 ? -1 : 1;
  const Int128 twice = (rest < 0 ? -rest : rest) * 2;
  switch (rounding) {
    case Rounding::half_even:
      return twice > denominator || (twice == denominator && quotient % 2 != 0) ? quotient + away : quotient;
    case Rounding::half_away:
      return twice >= denominator ? quotient + away : quotient;
    case Rounding::toward_zero:
      return quotient;
    case Rounding::floor:
      return away < 0 ? quotient - 1 : quotient;
    case Rounding::ceiling:
      return away > 0 ? quotient + 1 : quotient;
  }
  return quotient;
}

/// Returns `units * numerator * scale / denominator`, rounded once.
[[nodiscard]] constexpr std::int64_t multiply_and_divide(std::int64_t units, std::int64_t numerator, std::int64_t scale,
                                                         Int128 denominator, Rounding rounding) {
  if (denominator == 0) throw std::domain_error("lockstep::Fixed: division by zero");

  // A denominator has more than 64 bits only if `scale` is 1. The quotient of a product that overflows cannot fit.
  Int128 product = Int128{units} * numerator;
  if (__builtin_mul_overflow(product, scale, &product)) throw_overflow();
  return narrow(divide(product, denominator, rounding));
}

/// Implements Fixed::split(). No weight has more than 64 bits.
[[nodiscard]] std::vector<std::int64_t> split_units(std::int64_t units, std::span<const Int128> weights);

/// Enough for a sign, 20 digits and a decimal point.
inline constexpr std::size_t fixed_text_bytes = 24;

/// Implements Fixed::parse(), and returns the number of units.
[[nodiscard]] constexpr std::optional<std::int64_t> parse_fixed(std::string_view text, unsigned digits) {
  const bool negative = text.starts_with('-');
  if (negative || text.starts_with('+')) text.remove_prefix(1);
  if (text.empty() || text.front() == '.' || text.back() == '.') return std::nullopt;
  std::int64_t units = 0;
  unsigned after_point = 0;
  bool point = false;
  const auto append = [&units](int digit) {  // Builds the negated value, so that INT64_MIN does not overflow.
    return !__builtin_mul_overflow(units, 10, &units) && !__builtin_sub_overflow(units, digit, &units);
  };
  for (const char c : text) {
    if (c == '.' && !point && digits > 0) {
      point = true;
      continue;
    }
    if (c < '0' || c > '9' || (point && after_point == digits) || !append(c - '0')) return std::nullopt;
    after_point += point ? 1 : 0;
  }
  for (; after_point < digits; ++after_point) {
    if (!append(0)) return std::nullopt;
  }
  if (!negative && units == INT64_MIN) return std::nullopt;
  return negative ? units : -units;
}

/// Implements Fixed::format().
inline std::string_view format_fixed(std::int64_t units, unsigned digits, char (&text)[fixed_text_bytes]) {
  const auto one = static_cast<std::uint64_t>(power_of_ten(digits));
  const std::uint64_t bits = static_cast<std::uint64_t>(units);
  const std::uint64_t magnitude = units < 0 ? std::uint64_t{0} - bits : bits;
  char* at = text;
  if (units < 0) *at++ = '-';
  at = std::to_chars(at, text + fixed_text_bytes, magnitude / one).ptr;
  if (digits > 0) {
    *at++ = '.';
    std::uint64_t rest = magnitude % one;
    for (unsigned i = digits; i-- > 0; rest /= 10) at[i] = static_cast<char>('0' + rest % 10);
    at += digits;
  }
  return {text, static_cast<std::size_t>(at - text)};
}

}  // namespace detail

/// A decimal number with `Digits` places (0 to 18), stored as a signed 64-bit count of 10^-Digits units. The default
/// value is zero. Overflow throws std::overflow_error. It is a plain value that can also be used outside a handler.
template <unsigned Digits>
class Fixed {
  static_assert(Digits <= 18, "lockstep: Fixed supports at most 18 decimal places");

 public:
  static constexpr unsigned digits = Digits;
  static constexpr std::int64_t one = detail::power_of_ten(Digits);  ///< The stored integer that represents 1.0.

  /// The type in which a message stores a `lockstep.DecimalN` field. It converts to and from Fixed implicitly.
  enum class Field : std::int64_t { Zero };

  constexpr Fixed() = default;
  constexpr Fixed(Field field) : units_(static_cast<std::int64_t>(field)) {}
  constexpr operator Field() const { return static_cast<Field>(units_); }
  /// Takes a count of 10^-Digits units: `Fixed<2>::of_units(1999)` is 19.99.
  [[nodiscard]] static constexpr Fixed of_units(detail::WholeNumber units) { return Fixed(units.value); }
  /// Takes a whole number: `Fixed<2>::of(19)` is 19.00. Throws std::overflow_error if it does not fit.
  [[nodiscard]] static constexpr Fixed of(detail::WholeNumber whole) {
    return Fixed(detail::narrow(Int128{whole.value} * one));
  }
  /// Converts from another precision.
  template <unsigned Other>
  [[nodiscard]] static constexpr Fixed of(Fixed<Other> other, Rounding rounding) {
    return Fixed(detail::narrow(detail::divide(Int128{other.units()} * one, Fixed<Other>::one, rounding)));
  }
  /// Parses text such as "-12.5". Never rounds. Returns nullopt on invalid syntax, on overflow, or if there are more
  /// than `Digits` decimal places (even zeros).
  [[nodiscard]] static constexpr std::optional<Fixed> parse(std::string_view text) {
    const std::optional<std::int64_t> units = detail::parse_fixed(text, Digits);
    return units ? std::optional(Fixed(*units)) : std::nullopt;
  }

  /// Returns the count of 10^-Digits units, such as 1999 for a `Fixed<2>` of 19.99.
  [[nodiscard]] constexpr std::int64_t units() const { return units_; }
  /// Returns the value rounded to an integer.
  [[nodiscard]] constexpr std::int64_t whole(Rounding rounding) const {
    return static_cast<std::int64_t>(detail::divide(units_, one, rounding));
  }

  friend constexpr Fixed operator+(Fixed a, Fixed b) {
    std::int64_t sum = 0;
    if (__builtin_add_overflow(a.units_, b.units_, &sum)) detail::throw_overflow();
    return Fixed(sum);
  }
  friend constexpr Fixed operator-(Fixed a, Fixed b) {
    std::int64_t difference = 0;
    if (__builtin_sub_overflow(a.units_, b.units_, &difference)) detail::throw_overflow();
    return Fixed(difference);
  }
  friend constexpr Fixed operator-(Fixed a) { return Fixed() - a; }
  /// Multiplies exactly by an integer.
  friend constexpr Fixed operator*(Fixed a, std::convertible_to<std::int64_t> auto times) {
    std::int64_t product = 0;
    if (__builtin_mul_overflow(a.units_, detail::WholeNumber(times).value, &product)) detail::throw_overflow();
    return Fixed(product);
  }
  friend constexpr Fixed operator*(std::convertible_to<std::int64_t> auto times, Fixed a) { return a * times; }
  constexpr Fixed& operator+=(Fixed b) { return *this = *this + b; }
  constexpr Fixed& operator-=(Fixed b) { return *this = *this - b; }
  constexpr Fixed& operator*=(std::convertible_to<std::int64_t> auto times) { return *this = *this * times; }

  /// times() and divided_by() round the exact result to `Digits` decimal places.
  template <unsigned Other>
  [[nodiscard]] constexpr Fixed times(Fixed<Other> factor, Rounding rounding) const {
    return Fixed(detail::narrow(detail::divide(Int128{units_} * factor.units(), Fixed<Other>::one, rounding)));
  }
  /// Throws std::domain_error if `divisor` is zero, and std::overflow_error if the rounded quotient does not fit.
  template <unsigned Other>
  [[nodiscard]] constexpr Fixed divided_by(Fixed<Other> divisor, Rounding rounding) const {
    return Fixed(detail::multiply_and_divide(units_, Fixed<Other>::one, 1, divisor.units(), rounding));
  }
  /// Divides by a whole number, with the same rounding and exceptions.
  [[nodiscard]] constexpr Fixed divided_by(detail::WholeNumber divisor, Rounding rounding) const {
    return divided_by(Fixed<0>::of_units(divisor), rounding);
  }

  /// Returns `*this * numerator / denominator`, such as a share of a pool or an amount in another currency. It rounds
  /// once, and throws only as divided_by() does: the product need not fit.
  template <unsigned Above, unsigned Below>
  [[nodiscard]] constexpr Fixed times_ratio(Fixed<Above> numerator, Fixed<Below> denominator, Rounding rounding) const {
    constexpr unsigned common = Above < Below ? Above : Below;
    const Int128 divisor = Int128{denominator.units()} * detail::power_of_ten(Above - common);
    const std::int64_t scale = detail::power_of_ten(Below - common);
    return Fixed(detail::multiply_and_divide(units_, numerator.units(), scale, divisor, rounding));
  }
  /// Takes a ratio of whole numbers.
  [[nodiscard]] constexpr Fixed times_ratio(detail::WholeNumber numerator, detail::WholeNumber denominator,
                                            Rounding rounding) const {
    return Fixed(detail::multiply_and_divide(units_, numerator.value, 1, denominator.value, rounding));
  }

  /// Returns one part for each of `weights`, which are integers or values of a Fixed. The parts add up to this value,
  /// and each differs from its exact share by less than one unit. The spare units go to the largest remainders, and
  /// among equal ones to the first (Hamilton's method). Throws std::domain_error if a weight is negative, or none is
  /// positive.
  template <std::ranges::input_range Weights>
  [[nodiscard]] std::vector<Fixed> split(Weights&& weights) const {
    std::vector<Int128> numbers;
    for (const auto& weight : weights) numbers.push_back(number_of(weight));

    std::vector<Fixed> parts;
    for (const std::int64_t part : detail::split_units(units_, numbers)) parts.push_back(Fixed(part));
    return parts;
  }

  /// Buffer size for format().
  static constexpr std::size_t text_bytes = detail::fixed_text_bytes;
  /// Writes the value with all decimal places ("-12.50") and returns a view into `text`.
  std::string_view format(char (&text)[text_bytes]) const { return detail::format_fixed(units_, Digits, text); }
  /// Returns the text of format(), which parse() accepts.
  [[nodiscard]] std::string to_string() const {
    char text[text_bytes];
    return std::string(format(text));
  }

  friend constexpr bool operator==(Fixed, Fixed) = default;
  friend constexpr auto operator<=>(Fixed, Fixed) = default;
  friend constexpr bool operator==(Fixed a, Field b) { return a.units_ == Fixed(b).units_; }
  friend constexpr auto operator<=>(Fixed a, Field b) { return a.units_ <=> Fixed(b).units_; }

 private:
  explicit constexpr Fixed(std::int64_t units) : units_(units) {}

  template <unsigned Other>
  static Int128 number_of(Fixed<Other> weight) {
    return weight.units();
  }
  template <class Weight>
  static Int128 number_of(Weight weight) {
    static_assert(std::integral<Weight> && sizeof(Weight) <= 8,
                  "lockstep: a weight of split() must be a Fixed, or an integer of at most 64 bits");
    return weight;
  }

  std::int64_t units_ = 0;
};

template <unsigned Digits>
struct ContainerTraits<Fixed<Digits>> {
  static constexpr std::string_view kind = "fixed";
  static constexpr std::uint64_t parameter = Digits;
  using Elements = TypeList<std::int64_t>;
};

}  // namespace lockstep

/// Prints a Fixed in Context::log().
template <unsigned Digits>
struct fmt::formatter<lockstep::Fixed<Digits>> : formatter<string_view> {
  auto format(lockstep::Fixed<Digits> value, format_context& context) const {
    char text[lockstep::Fixed<Digits>::text_bytes];
    return formatter<string_view>::format(value.format(text), context);
  }
};
