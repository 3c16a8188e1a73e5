// SPDX-License-Identifier: Apache-2.0
#include <fmt/format.h>

#include <string>

#include "bench/instructions/exchange.hpp"
#include "bench/instructions/workload.hpp"

namespace lockstep::bench {
namespace {

constexpr std::uint64_t exchange_accounts = 20'000;
constexpr std::uint64_t exchange_books = 16;
constexpr std::uint64_t exchange_fill_requests = 140'000;
constexpr std::uint64_t exchange_counted_requests = 20'000;

Ref<exchange::Book> book_of(std::uint64_t order) {
  return ref<exchange::Book>(random_at(order) % exchange_books);
}

/// Places an order whose id is `index`. The price ranges of the two sides overlap, so some orders trade.
void place_order(std::uint64_t index, LoadCommand& command) {
  std::uint64_t seed = random_at(index);
  const auto below = [&seed](std::uint32_t bound) { return static_cast<std::uint32_t>(random_at(seed++) % bound); };
  const std::uint64_t account = below(exchange_accounts);
  const bool buys = below(2) == 0;
  const std::int64_t margin = std::int64_t{below(50)} - 15;
  const std::int64_t quantity = 1 + below(100);
  const std::uint32_t lifetime_ms = 100 + below(400);
  const std::string reference = fmt::format("client-{:05}-order-{:010}", account, index);
  command.ask<exchange::Place>(book_of(index), index, account, buys ? exchange::Side::Buy : exchange::Side::Sell,
                               buys ? 10'000 - margin : 10'000 + margin, quantity, lifetime_ms, reference);
}

/// Funds each account, and then places orders. Every fifth request cancels a recent order, which may have traded. Each
/// book is audited before and after the counted requests.
void exchange_request(std::uint64_t index, LoadCommand& command) {
  if (index < exchange_accounts)
    return command.ask<exchange::Fund>(ref<exchange::Account>(index), std::int64_t{1'000'000'000});
  if (const std::uint64_t book = index - exchange_fill_requests; book < exchange_books)
    return command.ask<exchange::Audit>(ref<exchange::Book>(book), std::uint64_t{0});
  if (const std::uint64_t book = index - exchange_fill_requests - warmup_requests - exchange_counted_requests;
      book < exchange_books)
    return command.ask<exchange::Audit>(ref<exchange::Book>(book), std::uint64_t{100});
  if (index % 5 != 0) return place_order(index, command);
  const std::uint64_t order = index - 5 * (random_at(index) % 1000) - 1 - (random_at(index) >> 32U) % 4;
  command.ask<exchange::Cancel>(book_of(order), order);
}

}  // namespace

CountedWorkload exchange_workload() {
  return {.application = application<exchange::Account, exchange::Book>(),
          .request = exchange_request,
          .fill_requests = exchange_fill_requests,
          .counted_requests = exchange_counted_requests,
          .request_interval = std::chrono::microseconds(10)};
}

}  // namespace lockstep::bench
