// SPDX-License-Identifier: Apache-2.0
#include "exchange.hpp"

#include <algorithm>
#include <ranges>

namespace matching {
namespace {

using lockstep::Context;
using lockstep::Int128;
using lockstep::ref;
using lockstep::Transaction;

Int128 value_of(Price price, std::uint32_t quantity) {
  return Int128{price.units()} * quantity;
}

/// Saturates, so that no balance makes an account unreadable.
Price as_price(Int128 units) {
  return Price::of_units(static_cast<std::int64_t>(std::min<Int128>(units, INT64_MAX)));
}

/// Returns the price of a trade, or 0 for any other report.
Price trade_price_of(const ExecutionReport& report) {
  return report.event() == Event::Traded ? Price(report.price()) : Price();
}

}  // namespace

void OrderBook::settle(const ExecutionReport& report, Transaction& tx) {
  const bool is_from_account = !tx.is_from_client();
  const auto settle_order = [&](const OrderKey& key, std::uint64_t remaining) {
    if (!funded.contains(key)) return;
    if (remaining == 0) funded.erase(key);
    if (is_from_account && key.account == tx.sender().key) return;  // It is running, and settles from the reports.
    tx.invoke<Settle>(ref<Account>(key.account), {.order = key.order,
                                                  .quantity = static_cast<std::uint32_t>(report.quantity()),
                                                  .price = trade_price_of(report)});
  };
  const OrderKey own{report.account(), report.order()};
  if (report.event() == Event::Entered && is_from_account) funded.insert(own);
  if (report.event() == Event::Reduced || report.event() == Event::Cancelled) settle_order(own, report.remaining());
  if (report.event() == Event::Traded)
    settle_order({report.resting_account(), report.resting_order()}, report.resting_remaining());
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

void Account::on(const ListOrders&, lockstep::Query& q) const {
  const auto listed = [](const Reservation& each) {
    return lockstep::table<ListedOrder>({.order = each.order,
                                         .symbol = each.symbol.view(),
                                         .side = each.side,
                                         .price = each.price,
                                         .remaining = each.remaining});
  };
  q.reply<OrderList>({.orders = reservations | std::views::take(max_listed_orders) | std::views::transform(listed),
                      .open = reservations.size()});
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
void Account::on(const PlaceOrder& m, Transaction& tx) {
  const auto book = ref<OrderBook>(m.symbol());
  const Price price = m.price();
  if (!book.is_valid()) return tx.refuse<Rejected>(Reason::BadSymbol);
  if (m.kind() == OrderKind::Market) return tx.refuse<Rejected>(Reason::BadKind);  // Its cost has no bound.
  if (price <= Price()) return tx.refuse<Rejected>(Reason::BadPrice);
  if (lockstep::is_user(tx.principal())) {
    // The book would report an empty order instead of refusing it, and this account would then be created.
    if (m.quantity() == 0) return tx.refuse<Rejected>(Reason::BadQuantity);
    if (reservations.size() >= max_listed_orders) return tx.refuse<Rejected>(Reason::BookFull);
    const bool is_listed = shares.contains(book.key) || tx.read(book, &OrderBook::quote).has_value();
    if (!is_listed) return tx.refuse<Rejected>(Reason::BadSymbol);
  }
  Reservation reservation{
      .order = m.order(), .symbol = book.key.view(), .side = m.side(), .price = price, .remaining = m.quantity()};
  if (m.cancel_on_disconnect()) {
    if (tx.session() == 0) return tx.refuse<Rejected>(Reason::NoSession);
    reservation.on_disconnect = tx.at_session_end<CancelOrder>({.order = m.order()});
  }
  if (!reservations.insert(std::move(reservation))) return tx.refuse<Rejected>(Reason::DuplicateOrder);

  std::uint64_t& available = shares[book.key];
  if (m.side() == Side::Buy) {
    cash -= value_of(price, m.quantity());
    if (cash < 0) return tx.refuse<Rejected>(Reason::NotFunded);
  } else {
    if (available < m.quantity()) return tx.refuse<Rejected>(Reason::NotFunded);
    available -= m.quantity();
  }
  const Reports* const reports = tx.invoke<NewOrder, Reports>(book, {.account = tx.self().key,
                                                                     .order = m.order(),
                                                                     .side = m.side(),
                                                                     .kind = m.kind(),
                                                                     .price = price,
                                                                     .quantity = m.quantity()});
  if (reports != nullptr) settle_and_reply(*reports, tx);
}

void Account::on(const CancelOrder& m, Transaction& tx) {
  const Reservation* const open = reservations.get_if(m.order());
  if (open == nullptr) return tx.refuse<Rejected>(Reason::UnknownOrder);
  const Reports* const reports =
      tx.invoke<Cancel, Reports>(ref<OrderBook>(open->symbol), {.account = tx.self().key, .order = m.order()});
  if (reports != nullptr) settle_and_reply(*reports, tx);
}

void Account::on(const Settle& m, Context& cx) {
  settle(m.order(), m.quantity(), m.price(), cx);
}

/// Settles the order that the reports are about, and any of this account's resting orders that it traded with.
void Account::settle_and_reply(const Reports& reports, Context& cx) {
  for (const ExecutionReport* report : *reports.reports()) {
    const auto quantity = static_cast<std::uint32_t>(report->quantity());
    if (report->event() != Event::Entered) settle(report->order(), quantity, trade_price_of(*report), cx);
    if (report->event() != Event::Traded || report->resting_account() != cx.self().key) continue;
    // A client may have sent that order directly to the book.
    const Reservation* const resting = reservations.get_if(report->resting_order());
    if (resting != nullptr && resting->symbol == reports.symbol()->string_view())
      settle(resting->order, quantity, report->price(), cx);
  }
  cx.reply<Reports>({.reports = reports.reports(), .symbol = reports.symbol()});
}

/// Releases `quantity` of a reservation. Then makes the trade, unless `trade_price` is 0.
void Account::settle(std::uint64_t order, std::uint32_t quantity, Price trade_price, Context& cx) {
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
  if (open.remaining != 0) return;
  cx.cancel(open.on_disconnect);
  reservations.erase(order);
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
