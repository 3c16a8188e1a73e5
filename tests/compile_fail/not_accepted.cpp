// SPDX-License-Identifier: Apache-2.0
#include <lockstep/test_kit.hpp>

#include "test_messages_generated.h"

using namespace lockstep::testing;

struct Bank {
  static constexpr auto name = "bank";
#ifdef FAIL
  using Receives = lockstep::Receives<Deposit>;
#else
  using Accepts = lockstep::Accepts<Deposit>;
#endif
  void on(const Deposit&, lockstep::Context&) {}
};

void deposit(lockstep::TestKit<Bank>& kit) {
  kit.send<Deposit>(lockstep::ref<Bank>(1), 1U, 1);
}
