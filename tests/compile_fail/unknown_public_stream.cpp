// SPDX-License-Identifier: Apache-2.0
#include <lockstep/application.hpp>

#include "test_messages_generated.h"

using namespace lockstep::testing;

struct Bank {
  static constexpr auto name = "bank";
  using Accepts = lockstep::Accepts<Deposit>;
  lockstep::Stream<4096, Balance> feed;
#ifdef FAIL
  using PublicStreams = lockstep::PublicStreams<"fede">;
#else
  using PublicStreams = lockstep::PublicStreams<"feed">;
#endif
  void on(const Deposit&, lockstep::Context&) {}
};
static_assert(lockstep::actor_type<Bank>.id != 0);
