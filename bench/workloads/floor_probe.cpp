// SPDX-License-Identifier: Apache-2.0
// Prints the round trip of a cache line between two CPUs, in nanoseconds. No request over shared memory can be faster.

#include <fmt/format.h>

#include "bench/support/rounds.hpp"

int main() {
  fmt::print("{:.0f}\n", lockstep::bench::probe_regime().round_trip_ns);
}
