// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Outbox example (docs/guides/outbox.md). A handler cannot call another service, because every member and every replay
/// would repeat the call. Instead, the handler publishes an event to a HeldStream, which keeps each event until the
/// actor releases it. worker.py reads the events and calls the service.
///
/// The actor keeps the orders with the highest numbers, and rejects a new order below them. Numbers must therefore
/// ascend.

#include <lockstep/actor.hpp>

#include <cstdint>
#include <string_view>

#include "outbox_generated.h"

namespace shop {

/// Returns true if `client` may act as the worker, which must be client number 1 in the node's credentials file.
/// Anonymous clients are accepted too, because on a node without credentials all clients are anonymous.
inline bool is_worker(lockstep::Principal client) {
  return client == 1 || client == lockstep::anonymous;
}

struct Payments {
  static constexpr auto name = "shop.Payments";
  static constexpr std::uint64_t arena_bytes = 32U << 20U;
  static constexpr bool queries_initial_state = true;
  using Accepts = lockstep::Accepts<Pay, Settle, GetPayment, GetRange>;
  using PublicStreams = lockstep::PublicStreams<"charges">;
  using Keys = lockstep::Keys<0, 0>;

  static constexpr std::uint64_t window_size = 100'000;

  lockstep::Map<std::uint64_t, Status> orders;
  std::uint64_t window_start = 0;  ///< One more than the highest evicted order.
  lockstep::HeldStream<1U << 20U, Charge> charges;

  /// Stores the order and its charge in one atomic step.
  void on(const Pay& m, lockstep::Context& cx) {
    if (m.amount() <= 0) return cx.refuse<Rejected>(Reason::BadAmount);
    if (m.order() < window_start) return cx.refuse<Rejected>(Reason::TooOld);
    if (orders.contains(m.order())) return cx.refuse<Rejected>(Reason::OrderExists);
    if (!charges.has_room(sizeof(Charge))) return cx.refuse<Rejected>(Reason::Busy);
    orders[m.order()] = Status::Pending;
    cx.publish<Charge>(charges, m.order(), m.amount());
    cx.reply<Payment>(m.order(), Status::Pending);
  }

  /// Applies only the first result for an order, because a restarted worker may report the result again.
  void on(const Settle& m, lockstep::Context& cx) {
    if (!is_worker(cx.principal())) return cx.refuse<Rejected>(Reason::NotWorker);
    if (status(m.order()) == Status::Pending) orders[m.order()] = m.approved() ? Status::Paid : Status::Declined;
    release_settled();
    cx.reply<Payment>(m.order(), status(m.order()));
    evict_settled();
  }

  void on(const GetPayment& m, lockstep::Query& q) const { q.reply<Payment>(m.order(), status(m.order())); }

  void on(const GetRange&, lockstep::Query& q) const { q.reply<Range>(charges.oldest(), charges.end()); }

  bool may_read(std::string_view, const lockstep::Query& q) const { return is_worker(q.principal()); }

 private:
  Status status(std::uint64_t order) const {
    return order < window_start ? Status::TooOld : orders.get(order, Status::Unknown);
  }

  /// Removes settled charges from the front of the stream. Stops at the first pending charge, even if later ones are
  /// settled, because results may arrive in any order.
  void release_settled() {
    while (!charges.empty()) {
      const std::uint64_t first = charges.oldest().number + 1;
      if (status(charges.get_if<Charge>(first)->order()) == Status::Pending) return;
      charges.release(first);
    }
  }

  /// Evicts the lowest orders beyond the window, unless they are pending. Two for each result keep the handler short,
  /// and still let a window shrink that has grown behind a pending order.
  void evict_settled() {
    for (int left = 2; left != 0 && orders.size() > window_size; --left) {
      const auto lowest = orders.cbegin();
      if (lowest->second == Status::Pending) return;

      window_start = lowest->first + 1;
      orders.erase(lowest);
    }
  }
};

}  // namespace shop
