// SPDX-License-Identifier: Apache-2.0
#include <lockstep/application.hpp>

#include "test_messages_generated.h"

using namespace lockstep::testing;

struct Bank {
  static constexpr auto name = "bank";
#ifndef FAIL
  void failed(const Deposit&, lockstep::TrapKind, lockstep::Context&) {}
#endif
  using Accepts = lockstep::Accepts<Deposit>;
  using Calls = lockstep::Calls<lockstep::Call<Deposit, Balance>>;
  void answered(const Deposit&, const Balance&, lockstep::Context&) {}
  void on(const Deposit&, lockstep::Context&) {}
};
static_assert(lockstep::actor_type<Bank>.id != 0);
