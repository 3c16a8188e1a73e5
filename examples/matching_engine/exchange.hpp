// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The actors around the order books. An order is one transaction: an Account reserves the cash or shares that it may
/// spend, and invokes the book. The book invokes Settle in the other accounts that traded. The account then settles its
/// own orders from the book's reports.
///
/// Trades between accounts conserve cash and shares. An order that a client sends directly to a book has no account, so
/// a trade with it changes the totals. Only services may send such orders.
///
/// A user trades through one account, whose key is the user's principal, and can read the market data. The state of a
/// user is bounded: a user cannot introduce a symbol, and has a limited number of open orders.

#include <lockstep/actor.hpp>

#include <cstdint>

#include "order_book.hpp"

namespace matching {

/// What an open order holds back: `remaining` shares for a sale, or `remaining` times `price` for a purchase.
struct Reservation {
  std::uint64_t order = 0;
  lockstep::String symbol;
  Side side = Side::Buy;
  Price price;
  std::uint32_t remaining = 0;
  lockstep::TimerId on_disconnect = lockstep::TimerId::none;
};

struct Account {
  static constexpr auto name = "matching.Account";
  static constexpr bool queries_initial_state = true;
  static constexpr std::uint32_t max_listed_orders = 200;  ///< A user cannot have more open orders.
  using Accepts = lockstep::Accepts<DepositCash, DepositShares,
                                    lockstep::ForOwner<PlaceOrder, CancelOrder, GetHoldings, ListOrders>>;
  using Receives = lockstep::Receives<Settle>;
  using Replies = lockstep::Replies<lockstep::ReplyTo<DepositCash, Holdings, lockstep::Refusal<Rejected>>,
                                    lockstep::ReplyTo<DepositShares, Holdings, lockstep::Refusal<Rejected>>,
                                    lockstep::ReplyTo<PlaceOrder, Reports, lockstep::Refusal<Rejected>>,
                                    lockstep::ReplyTo<CancelOrder, Reports, lockstep::Refusal<Rejected>>,
                                    lockstep::ReplyTo<GetHoldings, Holdings>, lockstep::ReplyTo<ListOrders, OrderList>>;

  /// Cash that no order has reserved, in units of Price. With 128 bits, a settlement cannot overflow and fail.
  lockstep::Int128 cash = 0;
  lockstep::Map<lockstep::String, std::uint64_t> shares;  ///< Shares that no order has reserved, by symbol.
  lockstep::Table<&Reservation::order, lockstep::Index<"symbol", &Reservation::symbol>> reservations;

  using Prefetches = lockstep::Prefetches<lockstep::Prefetch<&Account::reservations, &CancelOrder::order>,
                                          lockstep::Prefetch<&Account::reservations, &Settle::order>>;

  void on(const DepositCash& m, lockstep::Context& cx);
  void on(const DepositShares& m, lockstep::Context& cx);
  void on(const PlaceOrder& m, lockstep::Transaction& tx);
  void on(const CancelOrder& m, lockstep::Transaction& tx);
  void on(const Settle& m, lockstep::Context& cx);
  void on(const GetHoldings& m, lockstep::Query& q) const;
  void on(const ListOrders& m, lockstep::Query& q) const;

 private:
  void settle_and_reply(const Reports& reports, lockstep::Context& cx);
  void settle(std::uint64_t order, std::uint32_t quantity, Price trade_price, lockstep::Context& cx);
  void reply_holdings(auto& context) const;
};

/// Answers queries about all books. It has no state.
struct Exchange {
  static constexpr auto name = "matching.Exchange";
  static constexpr bool queries_initial_state = true;
  static constexpr std::uint32_t max_tickers = 1000;
  using Accepts = lockstep::Accepts<lockstep::ForUsers<ListTickers>>;
  using Keys = lockstep::Keys<0, 0>;
  using Replies = lockstep::Replies<lockstep::ReplyTo<ListTickers, Tickers>>;

  void on(const ListTickers& m, lockstep::GlobalQuery& q) const;
};

}  // namespace matching
