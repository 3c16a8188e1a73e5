// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Actor that wraps one Book, keyed by symbol. Each request is atomic. Only the requester receives the
/// reports. Any client can follow the trades and price levels in the stream `feed`.

#include <lockstep/actor.hpp>

#include <algorithm>
#include <array>
#include <cstdint>
#include <span>

#include "book.hpp"
#include "matching_engine_generated.h"

namespace matching {

/// Maximum price levels per side in a Depth reply.
inline constexpr std::uint32_t max_depth_levels = 100;

struct Quote {
  Price bid, ask, last;
  std::uint64_t volume = 0;
};

struct OrderBook {
  static constexpr auto name = "matching.OrderBook";
  static constexpr std::uint64_t arena_bytes = std::uint64_t{64} << 20;  // Enough for max_orders at distinct prices.
  static constexpr bool listable = true;
  using Accepts =
      lockstep::Accepts<NewOrder, Cancel, Reduce, Execute, SetTrading, lockstep::ForUsers<GetOrder, GetDepth>>;
  using Keys = lockstep::StringKeys<12>;
  using PublicStreams = lockstep::PublicStreams<lockstep::for_users("feed")>;

  Book book;
  lockstep::HashSet<OrderKey> funded;  // The resting orders that an Account has placed.
  Price last_price;
  std::uint64_t volume = 0;
  lockstep::Stream<4 << 20, Trade, LevelUpdate, TradingStatus> feed;

  // Each of these messages looks for its order on both sides.
  template <class M>
  using Bid = lockstep::Prefetch<&OrderBook::book, &Book::bids, &decltype(Book::bids)::orders, &M::account, &M::order>;
  template <class M>
  using Ask = lockstep::Prefetch<&OrderBook::book, &Book::asks, &decltype(Book::asks)::orders, &M::account, &M::order>;
  using Prefetches = lockstep::Prefetches<Bid<NewOrder>, Ask<NewOrder>, Bid<Cancel>, Ask<Cancel>>;

  void on(const NewOrder& m, lockstep::Transaction& tx) {
    const Entry entry{{m.account(), m.order()}, m.side(), m.kind(), m.price(), m.quantity()};
    ReportList reports;
    book.enter(entry, context(tx), reports);
    announce(reports.view(), tx);
  }

  void on(const Cancel& m, lockstep::Transaction& tx) {
    ReportList reports;
    book.cancel({m.account(), m.order()}, context(tx), reports);
    announce(reports.view(), tx);
  }

  void on(const Reduce& m, lockstep::Transaction& tx) {
    ReportList reports;
    book.reduce({m.account(), m.order()}, m.by(), context(tx), reports);
    announce(reports.view(), tx);
  }

  void on(const Execute& m, lockstep::Transaction& tx) {
    ReportList reports;
    book.execute({m.account(), m.order()}, m.quantity(), context(tx), reports);
    announce(reports.view(), tx);
  }

  void on(const SetTrading& m, lockstep::Transaction& tx) {
    ReportList reports;
    book.set_halted(m.halted(), context(tx), reports);
    announce(reports.view(), tx);
  }

  [[nodiscard]] Quote quote() const {
    return {book.best_price(Side::Buy), book.best_price(Side::Sell), last_price, volume};
  }

  void on(const GetOrder& m, lockstep::Query& q) const {
    const bool is_of_another_user = lockstep::is_user(q.principal()) && m.account() != q.principal();
    if (is_of_another_user) return q.refuse<Rejected>(Reason::NotAllowed);
    const Order* const order = book.find({m.account(), m.order()});
    if (order == nullptr) return q.reply<NoOrder>();
    q.reply<OpenOrder>(
        {.side = order->side, .price = order->price, .remaining = order->remaining, .executed = order->executed});
  }

  void on(const GetDepth& m, lockstep::Query& q) const {
    std::array<DepthLevel, max_depth_levels> bids;
    std::array<DepthLevel, max_depth_levels> asks;
    q.reply<Depth>({.bids = best(book.bids, m.levels(), bids),
                    .asks = best(book.asks, m.levels(), asks),
                    .orders = book.size(),
                    .reports = book.reported,
                    .halted = book.halted,
                    .position = feed.end().text()});
  }

 private:
  static MessageContext context(const lockstep::Context& cx) { return {cx.seq(), cx.now().time_since_epoch().count()}; }

  /// Tells the accounts what a report changes for their resting orders.
  void settle(const ExecutionReport& report, lockstep::Transaction& tx);

  /// Settles and answers. Publishes each trade and one update for each level that changed.
  void announce(std::span<const ExecutionReport> reports, lockstep::Transaction& tx) {
    for (const ExecutionReport& report : reports) settle(report, tx);
    tx.answer<Reports>({.reports = reports, .symbol = tx.self().string_key.view()});
    for (auto report = reports.begin(); report != reports.end(); ++report) {
      if (report->event() == Event::Traded) {
        last_price = report->price();
        volume += report->quantity();
        tx.publish<Trade>(feed, {.price = last_price,
                                 .quantity = static_cast<std::uint32_t>(report->quantity()),
                                 .aggressor = report->side()});
        const auto next = report + 1;
        if (next == reports.end() || next->event() != Event::Traded || next->price() != report->price())
          publish_level(opposite(report->side()), report->price(), tx);
      } else if (report->event() == Event::Halted || report->event() == Event::Resumed) {
        tx.publish<TradingStatus>(feed, book.halted);
      } else if (report->reason() == Reason::None) {  // A resting order was entered, reduced or cancelled.
        publish_level(report->side(), report->price(), tx);
      }
    }
  }

  void publish_level(Side of, Price price, lockstep::Context& cx) {
    const Level level = book.with_side(of, [&](const auto& side) { return side.levels.get(price, Level{}); });
    cx.publish<LevelUpdate>(feed, {.price = price, .quantity = level.quantity, .orders = level.orders, .side = of});
  }

  [[nodiscard]] static std::span<const DepthLevel> best(const auto& side, std::uint32_t wanted,
                                                        std::span<DepthLevel> output) {
    std::size_t filled = 0;
    for (const auto& [price, level] : side.levels) {
      if (filled == std::min<std::size_t>(wanted, output.size())) break;
      output[filled++] = DepthLevel(price, level.quantity, level.orders);
    }
    return output.first(filled);
  }
};

}  // namespace matching
