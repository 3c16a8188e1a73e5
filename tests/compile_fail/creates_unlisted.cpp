// SPDX-License-Identifier: Apache-2.0
#include <lockstep/application.hpp>

#include "test_messages_generated.h"

using namespace lockstep::testing;

struct Bank {
  static constexpr auto name = "bank";
#ifdef FAIL
  using Creates = lockstep::Creates<Withdraw>;
#endif
  using Accepts = lockstep::Accepts<Deposit>;
  void on(const Deposit&, lockstep::Context&) {}
};
static_assert(lockstep::actor_type<Bank>.id != 0);
