// SPDX-License-Identifier: Apache-2.0
// A client that compares the example `ledger` with a model. It exits with status 1 at the first difference.
//
// `post` sends the transfers. It reads the history only when the ledger refuses them, so the backlog reaches its limit.
// `check` repeats the first and the last transfer, and then compares every balance.
// usage: ledger_model (post | check) PORT TRANSFERS WINDOW
#include <lockstep/client.hpp>

#include <algorithm>
#include <array>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <cstdio>
#include <cstdlib>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "examples/ledger/ledger_load.hpp"

namespace ledger {
namespace {

const auto the_ledger = lockstep::ref<Ledger>(0);

void expect(bool holds, const char* requirement) {
  if (holds) return;
  std::fprintf(stderr, "%s\n", requirement);
  std::exit(1);
}

template <class T>
T require(lockstep::ClientResult<T> result) {
  if (!result) expect(false, result.error().message.c_str());
  return std::move(*result);
}

/// Returns the message of a reply or an event, which must be an M.
template <class M>
const M& message_of(const lockstep::Reply& reply) {
  const M* const message = reply.as<M>();
  expect(message != nullptr, "a reply must have the expected type");
  return *message;
}

Transfer transfer_at(std::uint64_t number) {
  const auto [from, to, amount] = random_payment(number);
  const std::array<std::uint64_t, 8> user_data{number};
  return {Wide(1, number), Wide(0, from), Wide(0, to), amount, euro, user_data};
}

bool is_equal(const Transfer& a, const Transfer& b) {
  return to_number(a.id()) == to_number(b.id()) && to_number(a.debit()) == to_number(b.debit()) &&
         to_number(a.credit()) == to_number(b.credit()) && a.amount() == b.amount() && a.currency() == b.currency() &&
         user_data_of(a) == user_data_of(b);
}

/// Sends the batch that starts at transfer `begin`, and ends before `end` at the latest. Returns the request's number.
std::uint64_t send_batch(lockstep::Client& client, std::uint64_t begin, std::uint64_t end) {
  std::vector<Transfer> batch;
  batch.reserve(largest_batch);
  for (std::uint64_t number = begin; number != std::min(end, begin + largest_batch); ++number)
    batch.push_back(transfer_at(number));
  return require(client.send<Post>(the_ledger, batch));
}

/// Posts the transfers from number `begin` to before `end`.
void post_transfers(lockstep::Client& client, std::uint64_t begin, std::uint64_t end) {
  constexpr std::size_t in_flight = 16;
  std::uint64_t applied = 0;
  for (std::uint64_t next = begin; next < end || client.in_flight() != 0;) {
    for (; next < end && client.in_flight() != in_flight; next += largest_batch) send_batch(client, next, end);

    const lockstep::Reply reply = require(client.collect_any());
    applied += static_cast<std::uint64_t>(std::ranges::count(*message_of<Results>(reply).statuses(), Status::Ok));
  }
  expect(applied == end - begin, "each new transfer must succeed");
}

/// Reads and releases the transfers from number `begin` to before `end`.
void read_history(lockstep::Client& client, std::uint64_t begin, std::uint64_t end) {
  const std::uint64_t subscription = require(client.subscribe(the_ledger, "history", lockstep::StreamStart::oldest));
  for (std::uint64_t read = begin + 1; read <= end; ++read) {
    const lockstep::SubscriptionItem item = require(client.next_item());
    const Transfer& transfer = *message_of<Posted>(item.message).transfer();
    expect(is_equal(transfer, transfer_at(read - 1)), "the history must have each transfer once, in order");
    if (read % largest_batch == 0 || read == end) require(client.send<Release>(the_ledger, item.position.text()));
  }
  client.unsubscribe(subscription);

  while (client.in_flight() != 0) expect(!require(client.collect_any()).is_refusal(), "a release must succeed");
}

void post(lockstep::Client& client, std::uint64_t total, std::uint64_t window) {
  std::uint64_t posted = 0;
  std::uint64_t evicted = 0;
  while (posted != total) {
    const std::uint64_t end = std::min(total, evicted + window + largest_backlog);
    post_transfers(client, posted, end);
    posted = end;

    if (posted != total) {
      const lockstep::Reply reply = require(client.collect(send_batch(client, posted, total)));
      expect(message_of<Refused>(reply).reason() == Reason::Busy, "a full backlog must refuse transfers");
    }

    read_history(client, evicted, posted - window);
    evicted = posted - window;
  }
}

void check(lockstep::Client& client, std::uint64_t total, std::uint64_t window) {
  const std::vector repeated{transfer_at(0), transfer_at(total - 1)};
  const lockstep::Reply results = require(client.request<Post>(the_ledger, repeated));
  const auto& statuses = *message_of<Results>(results).statuses();
  expect(statuses[0] == Status::TooOld, "the first transfer must be too old");
  expect(statuses[1] == Status::RepeatedId, "the last transfer must be a repeat");

  const lockstep::Reply counts = require(client.request<GetCounts>(the_ledger));
  expect(message_of<Counts>(counts).transfers() == window, "only the window must remain in memory");
  expect(message_of<Counts>(counts).evicted() == total - window, "all other transfers must be evicted");

  std::vector<UInt128> debits(load_accounts);
  std::vector<UInt128> credits(load_accounts);
  for (std::uint64_t number = 0; number != total; ++number) {
    const auto [from, to, amount] = random_payment(number);
    debits[from] += amount;
    credits[to] += amount;
  }

  constexpr std::uint64_t in_flight = 500;
  static_assert(load_accounts % in_flight == 0);
  for (std::uint64_t first = 0; first != load_accounts; first += in_flight) {
    std::array<std::uint64_t, in_flight> queries{};
    for (std::uint64_t i = 0; i != in_flight; ++i)
      queries[i] = require(client.send<GetBalance>(the_ledger, Wide(0, first + i)));

    for (std::uint64_t i = 0; i != in_flight; ++i) {
      const lockstep::Reply reply = require(client.collect(queries[i]));
      const auto& balance = message_of<Balance>(reply);
      expect(to_number(*balance.debits()) == debits[first + i], "an account's debits must equal the model's");
      expect(to_number(*balance.credits()) == credits[first + i], "an account's credits must equal the model's");
    }
  }
}

}  // namespace
}  // namespace ledger

int main(int argc, char** argv) {
  ledger::expect(argc == 5, "usage: ledger_model (post | check) PORT TRANSFERS WINDOW");
  lockstep::ClientOptions options;
  options.port = static_cast<std::uint16_t>(std::stoul(argv[2]));
  options.request_timeout = std::chrono::minutes(2);  // The machine may be loaded.
  lockstep::Client client = ledger::require(lockstep::Client::connect(options));

  const auto command = std::string_view(argv[1]) == "post" ? ledger::post : ledger::check;
  command(client, std::stoull(argv[3]), std::stoull(argv[4]));
}
