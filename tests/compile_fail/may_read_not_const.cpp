// SPDX-License-Identifier: Apache-2.0
#include <lockstep/application.hpp>

#include "test_messages_generated.h"

using namespace lockstep::testing;

struct Bank {
  static constexpr auto name = "bank";
  using Accepts = lockstep::Accepts<Deposit>;
  lockstep::Stream<4096, Balance> feed;
#ifdef FAIL
  bool may_read(const Balance&, const lockstep::Query&) { return false; }
#else
  bool may_read(const Balance&, const lockstep::Query&) const { return false; }
#endif
  void on(const Deposit&, lockstep::Context&) {}
};
static_assert(lockstep::actor_type<Bank>.id != 0);
