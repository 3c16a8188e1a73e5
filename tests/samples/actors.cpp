// SPDX-License-Identifier: Apache-2.0
/// The samples of the pages on actors, messages and streams. samples_test.py compiles this file.

#include <lockstep/actor.hpp>
#include <lockstep/application.hpp>

#include <ranges>

#include "samples_generated.h"

namespace samples {

struct Stock {
  static constexpr auto name = "shop.Stock";
  using Accepts = lockstep::Accepts<Take, Reset>;
  using Replies = lockstep::Replies<lockstep::ReplyTo<Take, Total, lockstep::Refusal<NotEnoughStock>>,
                                    lockstep::ReplyTo<Reset, void>>;

  std::uint64_t total = 0;

  void on(const Take& m, lockstep::Context& cx) {
    if (m.amount() > total) return cx.refuse<NotEnoughStock>({.available = total});
    total -= m.amount();
    cx.reply<Total>({.value = total});
  }
  void on(const Reset&, lockstep::Context&) { total = 0; }
};

struct Basket {
  static constexpr auto name = "shop.Basket";
  using Accepts = lockstep::Accepts<Reserve>;

  void on(const Reserve& m, lockstep::Transaction& tx) {
    const Total* left = tx.invoke<Take, Total>(lockstep::ref<Stock>(m.product()), {.amount = m.amount()});
    if (left == nullptr) return;  // The stock has refused, and the client gets that refusal.
    tx.reply<Total>({.value = left->value()});
  }
};

struct Lobby {
  static constexpr auto name = "game.Lobby";
  using Accepts = lockstep::Accepts<Enter>;
  using Receives = lockstep::Receives<Leave>;

  lockstep::Set<std::uint64_t> online;

  void on(const Enter&, lockstep::Context& cx) {
    if (cx.session() == 0) return cx.refuse<Refused>(Reason::Invalid);
    if (online.contains(cx.session())) return;
    online.insert(cx.session());
    cx.at_session_end<Leave>({.session = cx.session()});
  }
  void on(const Leave& m, lockstep::Context&) { online.erase(m.session()); }
};

struct Match {
  static constexpr auto name = "game.Match";
  using Accepts = lockstep::Accepts<Move>;
  using Receives = lockstep::Receives<TimeOut>;

  lockstep::TimerId deadline = lockstep::TimerId::none;

  void on(const Move&, lockstep::Context& cx) {
    cx.cancel(deadline);
    deadline = cx.after<TimeOut>(std::chrono::seconds(30));
  }
  void on(const TimeOut&, lockstep::Context& cx) { cx.stop(); }
};

struct Wallet {
  static constexpr auto name = "shop.Wallet";
  using Receives = lockstep::Receives<Charge, Refund>;

  std::int64_t cents = 0;

  void on(const Charge& m, lockstep::Context& cx) {
    if (cents < m.cents()) return cx.refuse<Refused>(Reason::Invalid);
    cents -= m.cents();
    cx.answer<Charged>();
  }
  void on(const Refund& m, lockstep::Context& cx) {
    cents += m.cents();
    cx.answer<Refunded>();
  }
};

struct Seat {
  static constexpr auto name = "shop.Seat";
  using Accepts = lockstep::Accepts<Reserve>;
  using Calls = lockstep::Calls<lockstep::Call<Charge, Charged>>;

  bool is_taken = false;

  void on(const Reserve&, lockstep::Context& cx) {
    if (is_taken) return cx.refuse<Refused>(Reason::Taken);
    is_taken = true;  // Nobody else gets the seat while the call is open.
    cx.call<Charge>(lockstep::ref<Wallet>(cx.principal()), {.cents = 500});
  }
  void answered(const Charge&, const Charged&, lockstep::Context& cx) { cx.reply<Charged>(); }
  void failed(const Charge&, lockstep::TrapKind why, lockstep::Context& cx) {
    if (why == lockstep::TrapKind::abandoned) return cx.reply<Charged>();  // The wallet has paid.
    is_taken = false;
    cx.reply<Refused>(Reason::Invalid);
  }
};

struct Concert {
  static constexpr auto name = "shop.Concert";
  using Accepts = lockstep::Accepts<Cancel>;
  using Calls = lockstep::Calls<lockstep::Call<Refund, Refunded>>;

  lockstep::Map<std::uint64_t, std::int64_t> owed;  // Cents by wallet.
  lockstep::Cursor<std::uint64_t> cursor;
  std::uint32_t open_refunds = 0;
  std::uint32_t swept = 0;

  void on(const Cancel&, lockstep::Context& cx) {
    if (open_refunds != 0) return cx.refuse<Refused>(Reason::Taken);
    swept = 0;
    continue_refunds(cx);
  }
  void answered(const Refund& m, const Refunded&, lockstep::Context& cx) {
    owed.erase(m.wallet());
    if (--open_refunds == 0) continue_refunds(cx);
  }
  void failed(const Refund& m, lockstep::TrapKind why, lockstep::Context& cx) {
    // An abandoned refund has been paid. The next Cancel retries any other.
    if (why == lockstep::TrapKind::abandoned) owed.erase(m.wallet());
    if (--open_refunds == 0) continue_refunds(cx);
  }

  void continue_refunds(lockstep::Context& cx) {
    const auto refund = [&](std::uint64_t wallet, std::int64_t cents) {
      cx.call<Refund>(lockstep::ref<Wallet>(wallet), wallet, cents);
      ++open_refunds;
    };
    if (!swept) swept = owed.sweep(cursor, 500, refund);
    if (open_refunds == 0) cx.reply<Cancelled>(owed.size());  // The number of failed refunds.
  }
};

struct Book {
  static constexpr auto name = "market.Book";
  static constexpr bool listable = true;
  using Accepts = lockstep::Accepts<Place>;
  using Keys = lockstep::StringKeys<12>;

  lockstep::Fixed<2> last;

  void on(const Place& m, lockstep::Context&) { last = m.price(); }
};

struct Exchange {  // Has no state. Clients query Exchange/0.
  static constexpr auto name = "market.Exchange";
  static constexpr bool queries_initial_state = true;
  using Accepts = lockstep::Accepts<ListTickers>;

  void on(const ListTickers& m, lockstep::GlobalQuery& q) const {
    const auto symbols = q.list<Book>(flatbuffers::GetStringView(m.from()));
    const auto ticker = [&](std::string_view symbol) {
      return lockstep::table<Ticker>({.symbol = symbol, .last = *q.read(lockstep::ref<Book>(symbol), &Book::last)});
    };
    const std::uint32_t limit = std::min(m.limit(), 1000U);
    const auto rest = std::ranges::next(symbols.begin(), limit, symbols.end());
    q.reply<Tickers>({.tickers = symbols | std::views::take(limit) | std::views::transform(ticker),
                      .next = rest != symbols.end() ? std::optional(*rest) : std::nullopt});
  }
};

struct Player {
  static constexpr auto name = "game.Player";
  using Accepts = lockstep::Accepts<Move>;

  std::int64_t score = 0;
  std::uint32_t level = 0;
  lockstep::FixedString<24> nickname;
  using Indexes = lockstep::Indexes<lockstep::Index<"nickname", &Player::nickname>,
                                    lockstep::Index<"score", lockstep::descending<&Player::score>>,
                                    lockstep::Index<"level", &Player::level, &Player::score>>;

  void on(const Move&, lockstep::Context&) { ++score; }
};

struct Leaderboard {
  static constexpr auto name = "game.Leaderboard";
  static constexpr bool queries_initial_state = true;
  using Accepts = lockstep::Accepts<GetBest>;

  void on(const GetBest&, lockstep::GlobalQuery& q) const {
    q.reply<Best>({.players = q.by<Player, "score">() | std::views::take(10)});
  }
};

void read_ranges(lockstep::GlobalQuery& q, std::uint64_t key, std::int64_t score) {
  auto named = q.by<Player, "nickname">().equal_range("ann");  // The players with exactly this nickname.
  auto fifth = q.by<Player, "level">().equal_range(5);         // The players of level 5, by score.
  auto middle = q.by<Player, "level">().from(5).through(9);    // Both bounds are inclusive.
  auto page = q.by<Player, "score">().from_actor(key, score);  // The next page starts at this player.
}

struct Market {
  static constexpr auto name = "market.Market";
  using Accepts = lockstep::Accepts<Sell, GetPrice>;
  using PublicStreams = lockstep::PublicStreams<"trades">;

  std::int64_t price = 0;
  lockstep::Stream<1 << 20, Trade> trades;  // Holds 1 MiB of events.

  void on(const Sell& m, lockstep::Context& cx) {
    price = m.price();
    cx.publish<Trade>(trades, m.price(), m.quantity());
  }
  void on(const GetPrice&, lockstep::Query& q) const { q.reply<Price>(price, trades.end()); }
};

struct Club {
  static constexpr auto name = "market.Club";
  using Accepts = lockstep::Accepts<Enter>;
  using PublicStreams = lockstep::PublicStreams<"trades">;

  lockstep::Set<lockstep::Principal> members;
  lockstep::Stream<1 << 20, Trade> trades;

  void on(const Enter&, lockstep::Context& cx) { members.insert(cx.principal()); }
  bool may_read(std::string_view stream, const lockstep::Query& q) const { return members.contains(q.principal()); }
};

struct OpenOrder {
  std::uint64_t account = 0;
  std::uint64_t order = 0;
};

struct Backlog {
  lockstep::Table<lockstep::primary_key<&OpenOrder::account, &OpenOrder::order>> orders;
};

struct Warehouse {
  static constexpr auto name = "shop.Warehouse";
  using Accepts = lockstep::Accepts<Order, Cancel>;

  Backlog backlog;
  lockstep::Map<std::uint64_t, std::uint32_t> stock;

  using Prefetches = lockstep::Prefetches<
      // The Table `backlog.orders` has a key with two fields.
      lockstep::Prefetch<&Warehouse::backlog, &Backlog::orders, &Cancel::account, &Cancel::order>,
      // The message has a vector `lines`, and each line names an item.
      lockstep::Prefetch<&Warehouse::stock, &Order::lines, &Line::item>>;

  void on(const Order& m, lockstep::Context&) {
    if (m.lines() == nullptr) return;
    for (const Line* line : lockstep::prefetched(*m.lines(), stock, &Line::item)) stock.erase(line->item());
  }
  void on(const Cancel&, lockstep::Context&) {}
};

void build(const lockstep::Map<std::uint64_t, std::uint32_t>& basket, lockstep::Context& cx) {
  const auto line = [](const auto& entry) { return lockstep::table<Line>(entry.first, entry.second); };
  cx.reply<Order>(lockstep::absent, basket | std::views::transform(line), Payment::Card, lockstep::table<Card>("4111"));
  cx.reply<Order>({.lines = basket | std::views::transform(line),
                   .payment_type = Payment::Card,
                   .payment = lockstep::table<Card>({.number = "4111"})});
}

void forward(const Order& order, lockstep::Ref<Warehouse> warehouse, lockstep::Context& cx) {
  cx.send<Order>(warehouse, 100, order.lines(), order.payment_type(), order.payment());
  cx.send<Order>(warehouse, order);
}

/// Makes the compiler check the declarations of each actor type.
void check_declarations() {
  (void)lockstep::application<Stock, Basket, Lobby, Match, Wallet, Seat, Concert, Book, Exchange, Player, Leaderboard,
                              Market, Club, Warehouse>();
}

}  // namespace samples
