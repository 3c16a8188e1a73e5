// SPDX-License-Identifier: Apache-2.0
#include <lockstep/detail/persistent.hpp>

struct Bank {
  std::uint64_t total = 0;
#ifdef FAIL
  std::uint64_t zero = 0;
  long double rate = 0;
#endif
};
static_assert(lockstep::check_state<Bank>());
