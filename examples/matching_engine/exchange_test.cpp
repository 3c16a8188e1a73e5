// SPDX-License-Identifier: Apache-2.0
#include "exchange.hpp"

#include <doctest/doctest.h>

#include <lockstep/test_kit.hpp>

#include <random>
#include <string>

namespace matching::exchange_test {

using lockstep::first_user;
using lockstep::ref;

struct Kit : lockstep::TestKit<OrderBook, Account, Exchange> {
  void fund(std::uint64_t account, const char* symbol) {
    send<DepositCash>(ref<Account>(account), {.amount = Price::of(1'000)});
    send<DepositShares>(ref<Account>(account), {.symbol = symbol, .quantity = 100});
    expect<Holdings>();
    expect<Holdings>();
  }
  void place(std::uint64_t account, std::uint64_t order, Side side, const char* price, std::uint32_t quantity,
             const char* symbol = "AAPL") {
    send<PlaceOrder>(
        ref<Account>(account),
        {.symbol = symbol, .order = order, .side = side, .price = *Price::parse(price), .quantity = quantity});
  }
  /// Returns the available and reserved cash, and the same for the shares of the first symbol.
  std::string holdings(std::uint64_t account) {
    std::string text;
    query<GetHoldings>(ref<Account>(account));
    expect<Holdings>([&](const Holdings& m) {
      const Position& first = *m.positions()->Get(0);
      text = fmt::format("{}+{} {}+{}", Price(m.available()).to_string(), Price(m.reserved()).to_string(),
                         first.available(), first.reserved());
    });
    return text;
  }
  void expect_reason(Reason reason) {
    expect_refusal<Rejected>([&](const Rejected& m) { CHECK(m.reason() == reason); });
  }
};

TEST_CASE("an order reserves its cost, and a trade settles at the resting price") {
  Kit kit;
  kit.fund(1, "AAPL");
  kit.fund(2, "AAPL");
  kit.place(1, 1, Side::Sell, "10.25", 30);
  kit.expect<Reports>();
  CHECK(kit.holdings(1) == "1000.0000+0.0000 70+30");
  kit.place(2, 1, Side::Buy, "11", 50);
  kit.expect<Reports>([](const Reports& m) { CHECK(m.reports()->Get(0)->price() == *Price::parse("10.25")); });
  CHECK(kit.holdings(1) == "1307.5000+0.0000 70+0");
  CHECK(kit.holdings(2) == "472.5000+220.0000 130+0");

  for (const auto& [order, price, reason] : {std::tuple{2U, "472.5001", Reason::NotFunded},
                                             {1U, "1", Reason::DuplicateOrder},
                                             {2U, "-1", Reason::BadPrice}}) {
    kit.place(2, order, Side::Buy, price, 1);
    kit.expect_reason(reason);
  }
  kit.place(2, 2, Side::Buy, "1", 1, "MORE THAN 12 BYTES");
  kit.expect_reason(Reason::BadSymbol);
  CHECK(kit.holdings(2) == "472.5000+220.0000 130+0");

  kit.send<CancelOrder>(ref<Account>(2), {.order = 1});
  kit.expect<Reports>();
  CHECK(kit.holdings(2) == "692.5000+0.0000 130+0");
  CHECK(kit.expect_no_traps());
}

TEST_CASE("random orders and cancels in shared batches conserve cash and shares") {
  constexpr std::uint64_t accounts = 4, orders = 6;
  Kit kit;
  for (std::uint64_t account = 0; account < accounts; ++account) kit.fund(account, "AAPL");
  std::mt19937_64 random(1);
  const auto below = [&](std::uint32_t bound) { return static_cast<std::uint32_t>(random() % bound); };
  for (int batch = 0; batch < 300; ++batch) {
    kit.together([&] {
      for (int i = 0; i < 8; ++i) {
        const std::uint64_t account = below(accounts), order = below(orders);
        if (below(8) == 0)
          kit.send<Reduce>(ref<OrderBook>("AAPL"), {.account = account, .order = order, .by = below(9)});
        if (below(3) == 0) kit.send<CancelOrder>(ref<Account>(account), {.order = order});
        kit.send<PlaceOrder>(ref<Account>(account), {.symbol = "AAPL",
                                                     .order = order,
                                                     .side = static_cast<Side>(below(3)),
                                                     .kind = static_cast<OrderKind>(below(4)),
                                                     .price = Price::of(8 + below(5)),
                                                     .quantity = below(30)});
      }
    });
  }
  Price cash;
  std::uint64_t shares = 0;
  for (std::uint64_t account = 0; account < accounts; ++account) {
    for (std::uint64_t order = 0; order < orders; ++order)
      kit.send<CancelOrder>(ref<Account>(account), {.order = order});
    const lockstep::StateView state = kit.state(ref<Account>(account));
    CHECK(state["reservations"].size() == 0);
    cash += Price::of_units(std::stoll(state["cash"].text()));
    shares += std::stoull(state[R"(shares["AAPL"])"].text());
  }
  CHECK(cash == Price::of(accounts * 1'000));
  CHECK(shares == accounts * 100);
  CHECK(kit.state(ref<OrderBook>("AAPL"))["volume"].text() != "0");
  CHECK(kit.expect_no_traps());
}

TEST_CASE("an order is cancelled when its session ends, unless it has traded") {
  Kit kit;
  kit.fund(1, "AAPL");
  const auto place = [&](std::uint64_t order, const char* price) {
    kit.send<PlaceOrder>(ref<Account>(1), {.symbol = "AAPL",
                                           .order = order,
                                           .side = Side::Sell,
                                           .price = *Price::parse(price),
                                           .quantity = 10,
                                           .cancel_on_disconnect = true});
  };
  place(1, "5");
  kit.expect_reason(Reason::NoSession);
  const std::uint64_t session = kit.open_session();
  place(1, "5");
  place(2, "6");
  kit.place(1, 3, Side::Sell, "7", 10);
  kit.place(1, 4, Side::Buy, "5", 10);  // Trades with the account's own order.
  for (int reply = 0; reply < 4; ++reply) kit.expect<Reports>();
  CHECK(kit.holdings(1) == "1000.0000+0.0000 80+20");
  kit.end_session(session);
  CHECK(kit.holdings(1) == "1000.0000+0.0000 90+10");
  CHECK(kit.expect_no_traps());
}

TEST_CASE("an account lists its open orders, up to a limit") {
  Kit kit;
  kit.fund(1, "AAPL");
  kit.place(1, 7, Side::Sell, "10.25", 30);
  kit.place(1, 8, Side::Buy, "11", 10);  // Trades with order 7.
  for (int reply = 0; reply < 2; ++reply) kit.expect<Reports>();
  kit.query<ListOrders>(ref<Account>(1));
  kit.expect<OrderList>([](const OrderList& m) {
    REQUIRE(m.orders()->size() == 1);
    const ListedOrder& open = *m.orders()->Get(0);
    CHECK((open.order() == 7 && open.symbol()->str() == "AAPL" && open.side() == Side::Sell));
    CHECK((open.price() == *Price::parse("10.25") && open.remaining() == 20));
  });
  for (std::uint64_t order = 0; order < Account::max_listed_orders; ++order) {
    kit.place(1, 100 + order, Side::Buy, "1", 1);
    kit.expect<Reports>();
  }
  kit.query<ListOrders>(ref<Account>(1));
  kit.expect<OrderList>([](const OrderList& m) {
    CHECK(m.orders()->size() == Account::max_listed_orders);
    CHECK(m.open() == Account::max_listed_orders + 1);
  });
}

TEST_CASE("a user can only trade, and only through the user's own account") {
  constexpr std::uint64_t alice = first_user, bob = first_user + 1;
  const auto book = ref<OrderBook>("AAPL");
  Kit kit;
  kit.act_as(first_user - 1);
  kit.fund(alice, "AAPL");
  kit.fund(bob, "AAPL");
  kit.act_as(alice);
  kit.place(alice, 1, Side::Sell, "10", 30);
  kit.expect<Reports>();

  kit.act_as(bob);
  kit.place(alice, 2, Side::Sell, "1", 1);
  kit.send<CancelOrder>(ref<Account>(alice), {.order = 1});
  kit.query<GetHoldings>(ref<Account>(alice));
  kit.query<ListOrders>(ref<Account>(alice));
  kit.send<DepositCash>(ref<Account>(bob), {.amount = Price::of(1)});
  kit.send<DepositShares>(ref<Account>(bob), {.symbol = "AAPL", .quantity = 1});
  kit.send<NewOrder>(book, {.account = bob, .order = 1, .price = Price::of(10), .quantity = 1});
  kit.send<Cancel>(book, {.account = alice, .order = 1});
  kit.send<Reduce>(book, {.account = alice, .order = 1, .by = 1});
  kit.send<Execute>(book, {.account = alice, .order = 1, .quantity = 1});
  kit.send<SetTrading>(book, {.halted = true});
  kit.query<GetOrder>(book, {.account = alice, .order = 1});
  for (int rejection = 0; rejection < 11; ++rejection) kit.expect_forbidden();
  kit.expect_reason(Reason::NotAllowed);

  kit.query<GetDepth>(book, {.levels = 1});
  kit.expect<Depth>([](const Depth& m) { CHECK((!m.halted() && m.asks()->Get(0)->quantity() == 30)); });
  kit.place(bob, 1, Side::Buy, "10", 5);  // Settles in the other user's account too.
  kit.expect<Reports>();
  CHECK(kit.holdings(bob) == "950.0000+0.0000 105+0");
  kit.act_as(alice);
  CHECK(kit.holdings(alice) == "1050.0000+0.0000 70+25");
  CHECK(kit.expect_no_traps());
}

TEST_CASE("a user can neither invent a symbol nor fill a book") {
  Kit kit;
  kit.fund(first_user, "AAPL");
  kit.act_as(first_user);
  kit.place(first_user, 0, Side::Buy, "1", 0);
  kit.expect_reason(Reason::BadQuantity);
  kit.place(first_user, 0, Side::Buy, "1", 1, "NEW");
  kit.expect_reason(Reason::BadSymbol);
  kit.query<ListTickers>(ref<Exchange>(0), {.limit = 2});
  kit.expect<Tickers>([](const Tickers& m) { CHECK(m.tickers()->size() == 0); });
  for (std::uint64_t order = 1; order <= Account::max_listed_orders; ++order) {
    kit.place(first_user, order, Side::Buy, "1", 1);
    kit.expect<Reports>();
  }
  kit.place(first_user, 0, Side::Buy, "1", 1);
  kit.expect_reason(Reason::BookFull);
}

TEST_CASE("the ticker list is in the order of the symbols, in pages") {
  Kit kit;
  kit.fund(1, "AAPL");
  std::uint64_t order = 0;
  for (const char* symbol : {"MSFT", "BRK.B", "AAPL"}) {
    kit.place(1, ++order, Side::Buy, "2.5", 1, symbol);
    kit.expect<Reports>();
  }
  kit.query<ListTickers>(ref<Exchange>(0), {.limit = 2});
  kit.expect<Tickers>([](const Tickers& m) {
    REQUIRE(m.tickers()->size() == 2);
    CHECK(m.tickers()->Get(1)->symbol()->str() == "BRK.B");
    CHECK(m.tickers()->Get(1)->bid() == *Price::parse("2.5"));
    CHECK(m.next()->str() == "MSFT");
  });
  kit.query<ListTickers>(ref<Exchange>(0), {.from = "MSFT"});
  kit.expect<Tickers>([](const Tickers& m) { CHECK((m.tickers()->size() == 1 && m.next() == nullptr)); });
}

}  // namespace matching::exchange_test
