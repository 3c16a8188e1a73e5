// SPDX-License-Identifier: Apache-2.0
#pragma once
/// What flatc would generate for schemas/lockstep.fbs, but with enums that convert to and from Fixed. lockstep-flatc
/// includes this header in its place.

#include "lockstep/detail/flatbuffers.hpp"
#include "lockstep/fixed.hpp"

namespace lockstep {
namespace detail {

inline const flatbuffers::TypeTable* decimal_type_table() {
  static const flatbuffers::TypeTable table = {flatbuffers::ST_ENUM, 0, nullptr, nullptr, nullptr, nullptr, nullptr};
  return &table;
}

}  // namespace detail

#define LOCKSTEP_DECIMAL(digits)                \
  using Decimal##digits = Fixed<digits>::Field; \
  inline constexpr auto Decimal##digits##TypeTable = detail::decimal_type_table;
// clang-format off
LOCKSTEP_DECIMAL(1) LOCKSTEP_DECIMAL(2) LOCKSTEP_DECIMAL(3) LOCKSTEP_DECIMAL(4) LOCKSTEP_DECIMAL(5)
LOCKSTEP_DECIMAL(6) LOCKSTEP_DECIMAL(7) LOCKSTEP_DECIMAL(8) LOCKSTEP_DECIMAL(9) LOCKSTEP_DECIMAL(10)
LOCKSTEP_DECIMAL(11) LOCKSTEP_DECIMAL(12) LOCKSTEP_DECIMAL(13) LOCKSTEP_DECIMAL(14) LOCKSTEP_DECIMAL(15)
LOCKSTEP_DECIMAL(16) LOCKSTEP_DECIMAL(17) LOCKSTEP_DECIMAL(18)
// clang-format on
#undef LOCKSTEP_DECIMAL

}  // namespace lockstep
