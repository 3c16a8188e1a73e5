// SPDX-License-Identifier: Apache-2.0
#include <lockstep/vector.hpp>

// Even a local container allocates in the actor's replicated memory, so it must not hold pointers.
void handler() {
  lockstep::Vector<std::uint64_t> ids;
#ifdef FAIL
  lockstep::Vector<const std::uint64_t*> places;
#endif
}
