// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Actor that wraps one Book, keyed by symbol id. Each request is atomic. Only the requesting client receives the
/// reports. Any client can follow the trades and price levels in the stream `feed`.

#include <lockstep/actor.hpp>

#include <algorithm>
#include <array>
#include <cstdint>
#include <span>

#include "book.hpp"
#include "matching_engine_bfbs_generated.h"
#include "matching_engine_generated.h"

namespace matching {

/// Maximum price levels per side in a Depth reply.
inline constexpr std::uint32_t max_depth_levels = 100;

/// Highest symbol id. Limits the number of books that clients can create.
inline constexpr std::uint64_t max_symbol = 65'535;

struct OrderBook {
  static constexpr auto name = "matching.OrderBook";
  static constexpr std::uint64_t arena_bytes = std::uint64_t{64} << 20;  // Enough for max_orders at distinct prices.
  using Accepts = lockstep::Accepts<NewOrder, Cancel, Reduce, Execute, SetTrading, GetOrder, GetDepth>;
  using Keys = lockstep::Keys<0, max_symbol>;
  using PublicStreams = lockstep::PublicStreams<"feed">;
  using Schema = NewOrderBinarySchema;

  Book book;
  lockstep::Stream<4 << 20, Trade, LevelUpdate, TradingStatus> feed;

  void on(const NewOrder& m, lockstep::Context& cx) {
    const Entry entry{{m.account(), m.order()}, m.side(), m.kind(), m.price(), m.quantity()};
    ReportList reports;
    book.enter(entry, context(cx), reports);
    announce(reports.view(), cx);
  }

  void on(const Cancel& m, lockstep::Context& cx) {
    ReportList reports;
    book.cancel({m.account(), m.order()}, context(cx), reports);
    announce(reports.view(), cx);
  }

  void on(const Reduce& m, lockstep::Context& cx) {
    ReportList reports;
    book.reduce({m.account(), m.order()}, m.by(), context(cx), reports);
    announce(reports.view(), cx);
  }

  void on(const Execute& m, lockstep::Context& cx) {
    ReportList reports;
    book.execute({m.account(), m.order()}, m.quantity(), context(cx), reports);
    announce(reports.view(), cx);
  }

  void on(const SetTrading& m, lockstep::Context& cx) {
    ReportList reports;
    book.set_halted(m.halted(), context(cx), reports);
    announce(reports.view(), cx);
  }

  void on(const GetOrder& m, lockstep::Query& q) const {
    const Order* const order = book.find({m.account(), m.order()});
    if (order == nullptr) return q.reply<NoOrder>();
    q.reply<OpenOrder>(order->side(), order->price(), order->remaining, order->executed);
  }

  void on(const GetDepth& m, lockstep::Query& q) const {
    std::array<DepthLevel, max_depth_levels> bids;
    std::array<DepthLevel, max_depth_levels> asks;
    q.reply<Depth>(best(Side::Buy, m.levels(), bids), best(Side::Sell, m.levels(), asks), book.orders.size(),
                   book.reported, book.halted != 0, feed.end());
  }

 private:
  static MessageContext context(const lockstep::Context& cx) {
    return {cx.self().key, cx.seq(), cx.now().time_since_epoch().count()};
  }

  /// Replies with the reports, and publishes each trade and one update for each level that changed.
  void announce(std::span<const ExecutionReport> reports, lockstep::Context& cx) {
    cx.reply<Reports>(reports);
    for (auto report = reports.begin(); report != reports.end(); ++report) {
      if (report->event() == Event::Traded) {
        cx.publish<Trade>(feed, report->price(), static_cast<std::uint32_t>(report->quantity()), report->side());
        const auto next = report + 1;
        if (next == reports.end() || next->event() != Event::Traded || next->price() != report->price())
          publish_level(opposite(report->side()), report->price(), cx);
      } else if (report->event() == Event::Halted || report->event() == Event::Resumed) {
        cx.publish<TradingStatus>(feed, book.halted != 0);
      } else if (report->reason() == Reason::None) {  // A resting order was entered, reduced or cancelled.
        publish_level(report->side(), report->price(), cx);
      }
    }
  }

  void publish_level(Side side, std::int64_t price, lockstep::Context& cx) {
    const Level level = book.side(side).get(side == Side::Buy ? -price : price, Level{});
    cx.publish<LevelUpdate>(feed, price, level.quantity, static_cast<std::uint32_t>(level.orders), side);
  }

  [[nodiscard]] std::span<const DepthLevel> best(Side side, std::uint32_t wanted, std::span<DepthLevel> output) const {
    std::size_t filled = 0;
    for (const auto& [rank, level] : book.side(side)) {
      if (filled == std::min<std::size_t>(wanted, output.size())) break;
      output[filled++] = DepthLevel(side == Side::Buy ? -rank : rank, level.quantity, level.orders);
    }
    return output.first(filled);
  }
};

}  // namespace matching
