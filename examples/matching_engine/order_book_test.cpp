// SPDX-License-Identifier: Apache-2.0
#include "order_book.hpp"

#include <doctest/doctest.h>
#include <lockstep/test_kit.hpp>

#include <cstring>
#include <map>

#include "model_book.hpp"
#include "order_flow.hpp"

namespace matching::order_book_test {

using Kit = lockstep::TestKit<OrderBook>;

constexpr std::string_view symbol = "AAPL";
constexpr auto book = lockstep::ref<OrderBook>(symbol);

void send(Kit& kit, const BookMessage& message, lockstep::StringRef<OrderBook> to = book) {
  as_request(message, [&]<class M>(const auto&... fields) { kit.send<M>(to, fields...); });
}

void limit(Kit& kit, std::uint64_t number, Side side, std::int64_t price, std::uint32_t quantity) {
  kit.send<NewOrder>(book, std::uint64_t{1}, number, side, OrderKind::Limit, Price::of(price), quantity);
}

// After each test, TestKit checks determinism by replaying the input on three executors at other memory addresses.

TEST_CASE("the reply to an order reports its trades and its unfilled quantity") {
  Kit kit;
  limit(kit, 1, Side::Sell, 101, 30);
  limit(kit, 2, Side::Buy, 102, 50);
  kit.expect<Reports>([](const Reports& m) {
    REQUIRE(m.reports()->size() == 1);
    CHECK(m.reports()->Get(0)->event() == Event::Entered);
    CHECK(m.symbol()->string_view() == symbol);
  });
  kit.expect<Reports>([&](const Reports& m) {
    REQUIRE(m.reports()->size() == 2);
    CHECK(m.reports()->Get(0)->event() == Event::Traded);
    CHECK(m.reports()->Get(0)->price() == Price::of(101));
    CHECK(m.reports()->Get(0)->time_ns() == kit.now().time_since_epoch().count());
    CHECK(m.reports()->Get(1)->event() == Event::Entered);
    CHECK(m.reports()->Get(1)->quantity() == 20);
    CHECK(m.reports()->Get(1)->best_bid() == Price::of(102));
  });
  kit.query<GetOrder>(book, std::uint64_t{1}, std::uint64_t{2});
  kit.expect<OpenOrder>([](const OpenOrder& m) {
    CHECK(m.side() == Side::Buy);
    CHECK(m.price() == Price::of(102));
    CHECK(m.remaining() == 20);
    CHECK(m.executed() == 30);
  });
  kit.query<GetOrder>(book, std::uint64_t{1}, std::uint64_t{1});
  kit.expect<NoOrder>();
  CHECK(kit.expect_none());
}

TEST_CASE("GetDepth returns the requested number of levels, best first") {
  Kit kit;
  for (std::uint64_t i = 0; i < 150; ++i) {
    limit(kit, 10 + i, Side::Buy, 500 - static_cast<std::int64_t>(i), 10);
    limit(kit, 1'000 + i, Side::Sell, 501 + static_cast<std::int64_t>(i / 2), 5);
    kit.expect<Reports>();
    kit.expect<Reports>();
  }
  kit.query<GetDepth>(book, 2U);
  kit.expect<Depth>([](const Depth& m) {
    REQUIRE(m.bids()->size() == 2);
    REQUIRE(m.asks()->size() == 2);
    CHECK(m.bids()->Get(0)->price() == Price::of(500));
    CHECK(m.bids()->Get(1)->price() == Price::of(499));
    CHECK(m.asks()->Get(0)->price() == Price::of(501));
    CHECK(m.asks()->Get(0)->quantity() == 10);
    CHECK(m.asks()->Get(0)->orders() == 2);
    CHECK(m.orders() == 300);
    CHECK(m.reports() == 300);
    CHECK(!m.halted());
  });
  kit.query<GetDepth>(book, 4'000'000'000U);
  kit.expect<Depth>([](const Depth& m) {
    CHECK(m.bids()->size() == max_depth_levels);
    CHECK(m.asks()->size() == 75);
  });
}

TEST_CASE("books for several symbols match the model and replay identically") {
  constexpr std::uint64_t books = 8;
  Kit kit;
  ModelBook models[books];
  const OrderFlow flows[books] = {OrderFlow(1), OrderFlow(2), OrderFlow(3), OrderFlow(4),
                                  OrderFlow(5), OrderFlow(6), OrderFlow(7), OrderFlow(8)};
  for (std::uint64_t i = 0; i < 400; ++i) {
    kit.together([&] {
      for (std::uint64_t key = 0; key < books; ++key)
        send(kit, flows[key].at(i), lockstep::ref<OrderBook>(std::to_string(key)));
    });
    // Replies within a batch are ordered by shard, so look up the model by the reply's symbol.
    for (std::uint64_t n = 0; n < books; ++n) {
      kit.expect<Reports>([&](const Reports& m) {
        const ExecutionReport& first = *m.reports()->Get(0);
        const std::size_t key = std::stoul(m.symbol()->str());
        const auto expected = models[key].apply(flows[key].at(i), {first.seq(), first.time_ns()});
        REQUIRE(m.reports()->size() == expected.size());
        REQUIRE(std::memcmp(m.reports()->Data(), expected.data(), expected.size() * sizeof expected[0]) == 0);
      });
    }
  }
}

TEST_CASE("a depth and the events after its position give the later depth") {
  Kit kit;
  using Levels = std::map<std::pair<Side, Price>, std::pair<std::uint64_t, std::uint64_t>>;
  lockstep::StreamPosition position;
  const auto depth = [&] {
    Levels found;
    kit.query<GetDepth>(book, max_depth_levels);
    kit.expect<Depth>([&](const Depth& m) {
      for (const Side side : {Side::Buy, Side::Sell})
        for (const DepthLevel* level : *(side == Side::Buy ? m.bids() : m.asks()))
          found[{side, level->price()}] = {level->quantity(), level->orders()};
      position = lockstep::StreamPosition::parse(m.position()->string_view()).value();
    });
    return found;
  };
  Levels levels;
  std::uint64_t reported = 0;
  std::uint64_t published = 0;
  for (std::uint64_t i = 0; i < 400; ++i) {
    send(kit, OrderFlow(1).at(i));
    kit.expect<Reports>([&](const Reports& m) {
      for (const ExecutionReport* report : *m.reports())
        reported += report->event() == Event::Traded ? report->quantity() : 0;
    });
    for (const auto& item : kit.events(book, "feed", position)) {
      if (const auto* trade = item.as<Trade>()) published += trade->quantity();
      if (const auto* level = item.as<LevelUpdate>())
        levels[{level->side(), level->price()}] = {level->quantity(), level->orders()};
    }
    std::erase_if(levels, [](const auto& level) { return level.second.first == 0; });
    REQUIRE(levels == depth());
  }
  CHECK(published == reported);
  CHECK(published != 0);
}

TEST_CASE("a book holds max_orders orders at distinct prices and rejects the next") {
  Kit kit;
  constexpr std::uint32_t batch = 256;
  for (std::uint32_t first = 0; first < max_orders; first += batch) {
    kit.together([&] {
      for (std::uint32_t i = first; i < first + batch; ++i)
        limit(kit, i, i < max_orders / 2 ? Side::Buy : Side::Sell, 1 + i, 1);
    });
    for (std::uint32_t i = 0; i < batch; ++i)
      kit.expect<Reports>([](const Reports& m) { REQUIRE(m.reports()->Get(0)->event() == Event::Entered); });
  }
  limit(kit, max_orders, Side::Sell, max_orders + 1, 1);
  kit.expect<Reports>([](const Reports& m) {
    CHECK(m.reports()->Get(0)->event() == Event::Refused);
    CHECK(m.reports()->Get(0)->reason() == Reason::BookFull);
  });
  kit.send<NewOrder>(book, std::uint64_t{2}, std::uint64_t{1}, Side::Buy, OrderKind::Market, Price(), 1U);
  kit.expect<Reports>([](const Reports& m) { CHECK(m.reports()->Get(0)->event() == Event::Traded); });
  limit(kit, max_orders, Side::Sell, max_orders + 1, 1);
  kit.expect<Reports>([](const Reports& m) { CHECK(m.reports()->Get(0)->event() == Event::Entered); });
}

TEST_CASE("a reply with max_trades trades fits in one message") {
  Kit kit;
  for (std::uint32_t i = 0; i <= max_trades; ++i) {
    limit(kit, i, Side::Sell, 100 + i, 1);
    kit.expect<Reports>();
  }
  limit(kit, 9'000, Side::Buy, 10'000, max_trades + 1);
  kit.expect<Reports>([](const Reports& m) {
    REQUIRE(m.reports()->size() == max_trades + 1);
    CHECK(m.reports()->Get(max_trades)->reason() == Reason::TooManyTrades);
  });
}

}  // namespace matching::order_book_test
