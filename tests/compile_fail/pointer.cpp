// SPDX-License-Identifier: Apache-2.0
#include <lockstep/detail/persistent.hpp>

struct Bank {
  std::uint64_t total = 0;
#ifdef FAIL
  const std::uint64_t* best = nullptr;
#endif
};
static_assert(lockstep::check_state<Bank>());
