// SPDX-License-Identifier: Apache-2.0
#include <lockstep/vector.hpp>

// A local container also allocates in the arena, so the element rules apply to it.
void handler() {
  lockstep::Vector<std::uint64_t> ids;
#ifdef FAIL
  lockstep::Vector<const std::uint64_t*> places;
#endif
}
