// SPDX-License-Identifier: Apache-2.0
#pragma once

/// IEEE 754 fixes neither the sign nor the payload of a computed NaN, so both vary with the compiler and the CPU. State
/// and encoded messages therefore hold only the canonical NaN, which is positive and quiet, and has no payload.

#include <cstddef>
#include <cstring>
#include <limits>
#include <type_traits>

namespace lockstep::detail {

/// Returns `value`, or the canonical NaN if it is any NaN.
template <class T>
[[nodiscard, gnu::always_inline]] constexpr T with_canonical_nan(T value) {
  if constexpr (std::is_floating_point_v<T>) {
    if (__builtin_isnan(value)) return std::numeric_limits<T>::quiet_NaN();
  }
  return value;
}

/// Makes the number at the unaligned address `at` canonical. Writes only if it is a NaN.
template <class Real>
void canonicalise_nan(std::byte* at) {
  constexpr Real canonical = std::numeric_limits<Real>::quiet_NaN();
  Real value;
  std::memcpy(&value, at, sizeof value);
  if (__builtin_isnan(value)) [[unlikely]]
    std::memcpy(at, &canonical, sizeof canonical);
}

}  // namespace lockstep::detail
