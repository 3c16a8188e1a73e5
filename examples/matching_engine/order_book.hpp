// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Actor that wraps one Book, keyed by symbol id. Each request is atomic. Only the requesting client receives the
/// reports, so the owner of a resting order must query it or read a report log to see its trades.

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
  using Schema = NewOrderBinarySchema;

  Book book;

  void on(const NewOrder& m, lockstep::Context& cx) {
    const Entry entry{{m.account(), m.order()}, m.side(), m.kind(), m.price(), m.quantity()};
    ReportList reports;
    book.enter(entry, context(cx), reports);
    cx.reply<Reports>(reports.view());
  }

  void on(const Cancel& m, lockstep::Context& cx) {
    ReportList reports;
    book.cancel({m.account(), m.order()}, context(cx), reports);
    cx.reply<Reports>(reports.view());
  }

  void on(const Reduce& m, lockstep::Context& cx) {
    ReportList reports;
    book.reduce({m.account(), m.order()}, m.by(), context(cx), reports);
    cx.reply<Reports>(reports.view());
  }

  void on(const Execute& m, lockstep::Context& cx) {
    ReportList reports;
    book.execute({m.account(), m.order()}, m.quantity(), context(cx), reports);
    cx.reply<Reports>(reports.view());
  }

  void on(const SetTrading& m, lockstep::Context& cx) {
    ReportList reports;
    book.set_halted(m.halted(), context(cx), reports);
    cx.reply<Reports>(reports.view());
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
                   book.reported, book.halted != 0);
  }

 private:
  static MessageContext context(const lockstep::Context& cx) {
    return {cx.self().key, cx.seq(), cx.now().time_since_epoch().count()};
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
