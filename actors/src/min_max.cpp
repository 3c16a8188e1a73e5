// SPDX-License-Identifier: Apache-2.0
/// Replaces fmin() and fmax() of the C library. C lets them return either of -0.0 and 0.0, and compilers swap their
/// arguments. These versions order -0.0 before 0.0, like minimumNumber and maximumNumber of IEEE 754-2019, section 9.6.
/// So do the instructions of aarch64, and g++ when it folds constants.

#include <cmath>

namespace lockstep {
namespace {

template <class Real>
bool is_lower_number(Real a, Real b) {
  return a == b ? std::signbit(a) : std::isless(a, b);
}

}  // namespace
}  // namespace lockstep

// The definitions are weak, so that a program can link its own maths library.
extern "C" {
[[gnu::weak]] double fmin(double x, double y) noexcept {
  return std::isnan(y) || lockstep::is_lower_number(x, y) ? x : y;
}
[[gnu::weak]] float fminf(float x, float y) noexcept {
  return std::isnan(y) || lockstep::is_lower_number(x, y) ? x : y;
}
[[gnu::weak]] double fmax(double x, double y) noexcept {
  return std::isnan(y) || lockstep::is_lower_number(y, x) ? x : y;
}
[[gnu::weak]] float fmaxf(float x, float y) noexcept {
  return std::isnan(y) || lockstep::is_lower_number(y, x) ? x : y;
}
}
