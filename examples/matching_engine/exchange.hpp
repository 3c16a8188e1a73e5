// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The actors around the order books. An Account reserves the cash or shares that an order may spend, and then calls
/// the book. The book sends a Settle for each part of the order that trades or leaves the book. Messages between two
/// actors keep their order, so the account has settled before it passes the book's answer to the client.
///
/// Trades between accounts conserve cash and shares. An order that a client sends directly to a book has no account, so
/// a trade with it changes the totals. The example has no access control. A real exchange would check cx.principal() in
/// each request.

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
};

struct Account {
  static constexpr auto name = "matching.Account";
  static constexpr std::uint64_t arena_bytes = std::uint64_t{256}
                                               << 20;  // Each open call reserves room for its answer.
  static constexpr bool queries_initial_state = true;
  static constexpr std::uint32_t answer_bytes = 256 + ReportList::capacity * sizeof(ExecutionReport);
  using Accepts = lockstep::Accepts<DepositCash, DepositShares, PlaceOrder, CancelOrder, GetHoldings>;
  using Receives = lockstep::Receives<Settle>;
  using Calls =
      lockstep::Calls<lockstep::Call<NewOrder, Reports, answer_bytes>, lockstep::Call<Cancel, Reports, answer_bytes>>;
  using Replies = lockstep::Replies<lockstep::ReplyTo<DepositCash, Holdings, lockstep::Refusal<Rejected>>,
                                    lockstep::ReplyTo<DepositShares, Holdings, lockstep::Refusal<Rejected>>,
                                    lockstep::ReplyTo<PlaceOrder, Reports, Rejected, lockstep::Refusal<Rejected>>,
                                    lockstep::ReplyTo<CancelOrder, Reports, Rejected, lockstep::Refusal<Rejected>>,
                                    lockstep::ReplyTo<GetHoldings, Holdings>>;
  using Schema = NewOrderBinarySchema;

  /// Cash that no order has reserved, in units of Price. With 128 bits, a settlement cannot overflow and fail.
  lockstep::Int128 cash = 0;
  lockstep::Map<lockstep::String, std::uint64_t> shares;  ///< Shares that no order has reserved, by symbol.
  lockstep::Table<&Reservation::order, lockstep::Index<"symbol", &Reservation::symbol>> reservations;

  using Prefetches = lockstep::Prefetches<lockstep::Prefetch<&Account::reservations, &CancelOrder::order>,
                                          lockstep::Prefetch<&Account::reservations, &Settle::order>>;

  void on(const DepositCash& m, lockstep::Context& cx);
  void on(const DepositShares& m, lockstep::Context& cx);
  void on(const PlaceOrder& m, lockstep::Context& cx);
  void on(const CancelOrder& m, lockstep::Context& cx);
  void on(const Settle& m, lockstep::Context& cx);
  void on(const GetHoldings& m, lockstep::Query& q) const;

  void answered(const NewOrder&, const Reports& reports, lockstep::Context& cx) { pass_on(reports, cx); }
  void answered(const Cancel&, const Reports& reports, lockstep::Context& cx) { pass_on(reports, cx); }
  void failed(const NewOrder& m, lockstep::TrapKind trap, lockstep::Context& cx);
  void failed(const Cancel& m, lockstep::TrapKind trap, lockstep::Context& cx);

 private:
  void settle(std::uint64_t order, std::uint32_t quantity, Price trade_price);
  void reply_holdings(auto& context) const;
  static void pass_on(const Reports& reports, lockstep::Context& cx);
};

/// Answers queries about all books. It has no state.
struct Exchange {
  static constexpr auto name = "matching.Exchange";
  static constexpr bool queries_initial_state = true;
  static constexpr std::uint32_t max_tickers = 1000;
  using Accepts = lockstep::Accepts<ListTickers>;
  using Keys = lockstep::Keys<0, 0>;
  using Replies = lockstep::Replies<lockstep::ReplyTo<ListTickers, Tickers>>;
  using Schema = NewOrderBinarySchema;

  void on(const ListTickers& m, lockstep::GlobalQuery& q) const;
};

}  // namespace matching
