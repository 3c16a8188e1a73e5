// SPDX-License-Identifier: Apache-2.0
#include "exchange.hpp"

#include <algorithm>
#include <ranges>

namespace matching {
namespace {

using lockstep::Context;
using lockstep::Int128;
using lockstep::ref;

Int128 value_of(Price price, std::uint32_t quantity) {
  return Int128{price.units()} * quantity;
}

/// Saturates, so that no balance makes an account unreadable.
Price as_price(Int128 units) {
  return Price::of_units(static_cast<std::int64_t>(std::min<Int128>(units, INT64_MAX)));
}

}  // namespace

void OrderBook::settle(const ExecutionReport& report, bool is_funded, Context& cx) {
  const bool is_trade = report.event() == Event::Traded;
  const auto send = [&](const OrderKey& key, std::uint64_t remaining) {
    cx.send<Settle>(ref<Account>(key.account), {.order = key.order,
                                                .quantity = static_cast<std::uint32_t>(report.quantity()),
                                                .price = is_trade ? Price(report.price()) : Price()});
    if (remaining == 0) funded.erase(key);
  };
  const OrderKey own{report.account(), report.order()};
  const OrderKey resting{report.resting_account(), report.resting_order()};
  const bool reduces = report.event() == Event::Reduced || report.event() == Event::Cancelled;
  if (is_funded && report.event() == Event::Entered) {
    funded.insert(own);
  } else if (is_funded || (reduces && funded.contains(own))) {
    send(own, report.remaining());
  }
  if (is_trade && funded.contains(resting)) send(resting, report.resting_remaining());
}

void Account::reply_holdings(auto& context) const {
  Int128 reserved_cash = 0;
  for (const Reservation& each : reservations)
    if (each.side == Side::Buy) reserved_cash += value_of(each.price, each.remaining);
  const auto position = [&](const auto& held) {
    std::uint64_t reserved = 0;
    for (const Reservation& each : reservations.by<"symbol">().equal_range(held.first))
      if (each.side == Side::Sell) reserved += each.remaining;
    return lockstep::table<Position>({.symbol = held.first.view(), .available = held.second, .reserved = reserved});
  };
  context.template reply<Holdings>({.available = as_price(cash),
                                    .reserved = as_price(reserved_cash),
                                    .positions = shares | std::views::transform(position)});
}

void Account::on(const GetHoldings&, lockstep::Query& q) const {
  reply_holdings(q);
}

void Account::on(const DepositCash& m, Context& cx) {
  const Price amount = m.amount();
  if (amount <= Price() || cash + amount.units() > INT64_MAX) return cx.refuse<Rejected>(Reason::BadAmount);
  cash += amount.units();
  reply_holdings(cx);
}

void Account::on(const DepositShares& m, Context& cx) {
  if (!ref<OrderBook>(m.symbol()).is_valid()) return cx.refuse<Rejected>(Reason::BadSymbol);
  shares[m.symbol()->string_view()] += m.quantity();
  reply_holdings(cx);
}

/// A refusal discards the handler's writes, so the checks can follow the changes.
void Account::on(const PlaceOrder& m, Context& cx) {
  const auto book = ref<OrderBook>(m.symbol());
  const Price price = m.price();
  if (!book.is_valid()) return cx.refuse<Rejected>(Reason::BadSymbol);
  if (m.kind() == OrderKind::Market) return cx.refuse<Rejected>(Reason::BadKind);  // Its cost has no bound.
  if (price <= Price()) return cx.refuse<Rejected>(Reason::BadPrice);
  if (!reservations.insert(
          {.order = m.order(), .symbol = book.key.view(), .side = m.side(), .price = price, .remaining = m.quantity()}))
    return cx.refuse<Rejected>(Reason::DuplicateOrder);

  std::uint64_t& available = shares[book.key];
  if (m.side() == Side::Buy) {
    cash -= value_of(price, m.quantity());
    if (cash < 0) return cx.refuse<Rejected>(Reason::NotFunded);
  } else {
    if (available < m.quantity()) return cx.refuse<Rejected>(Reason::NotFunded);
    available -= m.quantity();
  }
  cx.call<NewOrder>(book, {.account = cx.self().key,
                           .order = m.order(),
                           .side = m.side(),
                           .kind = m.kind(),
                           .price = price,
                           .quantity = m.quantity()});
}

/// The reservation stays until the book settles it, because the order may trade before the book sees the cancel.
void Account::on(const CancelOrder& m, Context& cx) {
  const Reservation* const open = reservations.get_if(m.order());
  if (open == nullptr) return cx.refuse<Rejected>(Reason::UnknownOrder);
  cx.call<Cancel>(ref<OrderBook>(open->symbol), {.account = cx.self().key, .order = m.order()});
}

void Account::on(const Settle& m, Context&) {
  settle(m.order(), m.quantity(), m.price());
}

/// Releases `quantity` of a reservation. Then makes the trade, unless `trade_price` is 0.
void Account::settle(std::uint64_t order, std::uint32_t quantity, Price trade_price) {
  const Reservation& open = reservations.at(order);
  const bool is_trade = trade_price != Price();
  if (open.side == Side::Buy) {
    cash += value_of(open.price - trade_price, quantity);
    if (is_trade) shares[open.symbol] += quantity;
  } else if (is_trade) {
    cash += value_of(trade_price, quantity);
  } else {
    shares[open.symbol] += quantity;
  }
  reservations.modify(order, [&](Reservation& each) { each.remaining -= quantity; });
  if (open.remaining == 0) reservations.erase(order);
}

void Account::failed(const NewOrder& m, lockstep::TrapKind trap, Context& cx) {
  // After `abandoned`, the book has executed the order and settles it.
  if (trap != lockstep::TrapKind::abandoned) settle(m.order(), m.quantity(), Price());
  cx.reply<Rejected>(Reason::BookFailed);
}

void Account::failed(const Cancel&, lockstep::TrapKind, Context& cx) {
  cx.reply<Rejected>(Reason::BookFailed);
}

void Account::pass_on(const Reports& reports, Context& cx) {
  cx.reply<Reports>({.reports = reports.reports(), .symbol = reports.symbol()});
}

void Exchange::on(const ListTickers& m, lockstep::GlobalQuery& q) const {
  const auto symbols = q.list<OrderBook>(flatbuffers::GetStringView(m.from()));
  const std::uint32_t limit = std::min(m.limit(), max_tickers);
  const auto ticker = [&](std::string_view symbol) {
    const Quote quote = *q.read(ref<OrderBook>(symbol), &OrderBook::quote);
    return lockstep::table<Ticker>(
        {.symbol = symbol, .bid = quote.bid, .ask = quote.ask, .last = quote.last, .volume = quote.volume});
  };
  const auto rest = std::ranges::next(symbols.begin(), limit, symbols.end());
  q.reply<Tickers>({.tickers = symbols | std::views::take(limit) | std::views::transform(ticker),
                    .next = rest != symbols.end() ? std::optional(*rest) : std::nullopt});
}

}  // namespace matching
