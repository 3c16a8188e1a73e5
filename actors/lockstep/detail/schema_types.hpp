// SPDX-License-Identifier: Apache-2.0
#pragma once
/// What flatc would generate for schemas/lockstep.fbs, but with types that convert to and from Fixed, Time and
/// Duration. lockstep-flatc includes this header in its place.

#include <concepts>
#include <cstdint>
#include <stdexcept>
#include <vector>

#include "lockstep/detail/flatbuffers.hpp"
#include "lockstep/fixed.hpp"
#include "lockstep/time.hpp"

namespace lockstep {
namespace detail {

inline const flatbuffers::TypeTable* number_type_table() {
  static const flatbuffers::TypeTable table = {flatbuffers::ST_ENUM, 0, nullptr, nullptr, nullptr, nullptr, nullptr};
  return &table;
}

/// The type in which a message stores a Time or a Duration. It offers what the generated code needs of an enum.
template <class Value>
struct ChronoField : Value {
  using ChronoValue = Value;
  static const ChronoField Zero;

  constexpr ChronoField() : Value() {}
  explicit constexpr ChronoField(std::int64_t count_ns) : Value(Duration(count_ns)) {}
  /// Also takes a coarser value, and throws std::overflow_error if it does not fit.
  template <std::convertible_to<Value> Coarser>
  constexpr ChronoField(const Coarser& value) : Value(Duration(count_of(value))) {}

  explicit constexpr operator std::int64_t() const { return count_of(static_cast<const Value&>(*this)); }

 private:
  template <class Rep, class Period>
  static constexpr std::int64_t count_of(std::chrono::duration<Rep, Period> length) {
    std::int64_t count_ns = 0;
    if (__builtin_mul_overflow(length.count(), std::ratio_divide<Period, std::nano>::num, &count_ns))
      throw std::overflow_error("lockstep: a time or duration does not fit into 64 bits of nanoseconds");
    return count_ns;
  }
  template <class Unit>
  static constexpr std::int64_t count_of(std::chrono::sys_time<Unit> time) {
    return count_of(time.time_since_epoch());
  }
};

template <class Value>
constexpr ChronoField<Value> ChronoField<Value>::Zero{};

/// Replaces FlatBufferBuilder::CreateVector(), which takes only scalars.
template <class Value>
flatbuffers::Offset<flatbuffers::Vector<ChronoField<Value>>> create_times(flatbuffers::FlatBufferBuilder& builder,
                                                                          const std::vector<ChronoField<Value>>& all) {
  const std::vector<std::int64_t> counts(all.begin(), all.end());
  return builder.CreateVector(counts).o;
}

}  // namespace detail

using TimeField = detail::ChronoField<Time>;
using DurationField = detail::ChronoField<Duration>;
inline constexpr auto TimeTypeTable = detail::number_type_table;
inline constexpr auto DurationTypeTable = detail::number_type_table;

#define LOCKSTEP_DECIMAL(digits)                \
  using Decimal##digits = Fixed<digits>::Field; \
  inline constexpr auto Decimal##digits##TypeTable = detail::number_type_table;
// clang-format off
LOCKSTEP_DECIMAL(1) LOCKSTEP_DECIMAL(2) LOCKSTEP_DECIMAL(3) LOCKSTEP_DECIMAL(4) LOCKSTEP_DECIMAL(5)
LOCKSTEP_DECIMAL(6) LOCKSTEP_DECIMAL(7) LOCKSTEP_DECIMAL(8) LOCKSTEP_DECIMAL(9) LOCKSTEP_DECIMAL(10)
LOCKSTEP_DECIMAL(11) LOCKSTEP_DECIMAL(12) LOCKSTEP_DECIMAL(13) LOCKSTEP_DECIMAL(14) LOCKSTEP_DECIMAL(15)
LOCKSTEP_DECIMAL(16) LOCKSTEP_DECIMAL(17) LOCKSTEP_DECIMAL(18)
// clang-format on
#undef LOCKSTEP_DECIMAL

}  // namespace lockstep
