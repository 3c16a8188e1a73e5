// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Rejects compiler options that would make a handler's results depend on the compiler or the CPU. Every source file
/// that defines actor state includes this header. An option that the compiler reports in a macro is a compile error.
/// Any other option stops the program before main().

#include <cassert>
#include <cstdio>
#include <cstdlib>

#if defined(__FAST_MATH__)
#error "lockstep: -ffast-math lets the compiler reorder arithmetic, so replicas would differ; remove it"
#elif __FINITE_MATH_ONLY__ || defined(__ASSOCIATIVE_MATH__) || defined(__RECIPROCAL_MATH__) || \
    defined(__NO_SIGNED_ZEROS__) || (defined(__GCC_IEC_559) && __GCC_IEC_559 == 0)
#error "lockstep: an option departs from IEEE 754, so replicas would differ; remove each part of -ffast-math"
#endif
// The value 16 differs from 0 only for _Float16.
#if __FLT_EVAL_METHOD__ != 0 && __FLT_EVAL_METHOD__ != 16
#error "lockstep: arithmetic has excess precision, so replicas would differ; remove -mfpmath=387"
#endif
#ifdef __CHAR_UNSIGNED__
#error "lockstep: char is unsigned, so replicas on different CPUs would differ; add -fsigned-char"
#endif

namespace lockstep::detail {

/// Exits if the compiler rewrites floating-point expressions. Each source file has its own copy of this function, which
/// is compiled with the options of that file. The comparisons hold in every rounding mode.
[[gnu::constructor]] static void check_compiled_arithmetic() {
  const volatile double factor = 1 + 0x1p-30, large = 0x1p60, three = 3, ten = 10;
  const volatile double square = factor * factor;
  const double addend = large;
  const bool fuses = factor * factor - square != 0;
  const bool reorders = (three + addend) - addend == three || three / 10 != three / ten;
  if (!fuses && !reorders) return;
  std::fprintf(stderr, "error: the compiler %s in %s, so replicas would differ; %s\n",
               fuses ? "fused a multiplication and an addition" : "reordered floating-point arithmetic", __BASE_FILE__,
               fuses ? "add -ffp-contract=off after the other options" : "remove each part of -ffast-math");
  std::_Exit(EXIT_FAILURE);
}

}  // namespace lockstep::detail
