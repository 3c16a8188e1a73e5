// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A minimal application for client I/O tests. The tests use only its list of accepted message types.

#include "lockstep/actor.hpp"
#include "lockstep/application.hpp"
#include "test_messages_generated.h"

namespace lockstep::testing {

struct Teller {
  static constexpr auto name = "teller";
  using Accepts = lockstep::Accepts<lockstep::ForUsers<Deposit, GetBalance, Order, Node, Bump>>;
  using Receives = lockstep::Receives<Accrue>;
  using Keys = lockstep::Keys<0, UINT64_MAX - 1>;

  std::int64_t total = 0;

  void on(const Deposit& m, Context&) { total += m.amount(); }
  void on(const GetBalance& m, Query& query) const { query.reply<Balance>(m.account(), total); }
  void on(const Order&, Context&) {}
  void on(const Accrue&, Context&) {}
  void on(const Node&, Context&) {}
  void on(const Bump& m, Context&) { total += m.amount(); }
};

inline const Application& bank_application() {
  return application<Teller>();
}

}  // namespace lockstep::testing
