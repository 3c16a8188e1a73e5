// SPDX-License-Identifier: Apache-2.0
#include <lockstep/map.hpp>

struct Seat {
  std::uint64_t owner = 0;
#ifdef FAIL
  bool held = false;
#endif
  std::int64_t price = 0;
};

void use_seats() {
  const lockstep::Map<std::uint64_t, Seat> seats;
}
