// SPDX-License-Identifier: Apache-2.0
#include "particles.hpp"

#include <lockstep/load_command.hpp>
#include <lockstep/run.hpp>

#include <limits>

namespace {

/// Sends each pair of special values, and ordinary numbers.
void push(std::uint64_t index, lockstep::LoadCommand& command) {
  constexpr double nan = std::numeric_limits<double>::quiet_NaN();
  const double ordinary = static_cast<double>(index) / 7;
  const std::array values{0.0, -0.0, nan, HUGE_VAL, -HUGE_VAL, 3e9, -2.5, 1e300, 5e-324, ordinary, -1 / ordinary};
  command.ask<particles::Push>(lockstep::ref<particles::Cloud>(index % 8), values[index % values.size()],
                               values[index / values.size() % values.size()]);
}

}  // namespace

int main(int argc, char** argv) {
  return lockstep::run<particles::Cloud>(argc, argv, {.load = push});
}
