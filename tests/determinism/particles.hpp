// SPDX-License-Identifier: Apache-2.0
#pragma once

/// An actor whose state and replies depend on each floating-point operation that must be equal in all builds.

#include <lockstep/actor.hpp>

#include <array>
#include <cmath>

#include "particles_generated.h"

namespace particles {

template <class Real>
std::array<Real, 14> results_of(Real x, Real y) {
  const Real along = x / std::sqrt(x * x + y * y);
  return {x + -y,
          x * y + x,
          x / y,
          -along * Real{0.5},
          x * Real{0x1p-140F},
          std::floor(x),
          std::round(y),
          std::fmod(x, y),
          std::sqrt(x),
          std::fmin(x, y),
          std::fmax(x, y),
          std::fmax(Real{0}, -x),
          std::fmin(-Real{0}, y),
          std::min(x, y)};
}

struct Cloud {
  static constexpr auto name = "cloud";
  using Accepts = lockstep::Accepts<Push>;

  float speed = 0;
  std::int64_t cells = 0;
  lockstep::Vector<float> narrow;
  lockstep::HashMap<double, double> wide;

  void on(const Push& m, lockstep::Context& cx) {
    const auto results = results_of(m.x(), m.y());
    for (const float each : results_of(static_cast<float>(m.x()), static_cast<float>(m.y()))) narrow.push_back(each);
    speed = narrow[cx.random_below(narrow.size())] * -1;
    const double chosen = results[cx.random_below(results.size())];
    // Each of these two statements traps for some values.
    if (cx.random_below(4) == 0) cells += static_cast<std::int32_t>(chosen);
    if (cx.random_below(4) == 0) wide[m.x()] -= chosen;
    cx.reply<Moved>(speed, Point(-speed, chosen), results);
  }
};

}  // namespace particles
