// SPDX-License-Identifier: Apache-2.0
// A client of release 1, with default timeouts. It moves money until stdin is closed, and prints the number of
// completed rounds. It exits with status 1 on any error, or if a balance shows that a request did not run exactly once.
// usage: ledger_client PORT...
#include <poll.h>

#include <lockstep/client.hpp>

#include <cstdio>
#include <cstdlib>

#include "ledger.hpp"

namespace {

auto branch_of(std::uint64_t account) {
  return lockstep::ref<ledger::Branch<1>>(account % ledger::branches);
}

template <class T>
T require(lockstep::ClientResult<T> result) {
  if (result) return std::move(*result);
  std::fprintf(stderr, "%s\n", result.error().message.c_str());
  std::exit(1);
}

void expect_balance(lockstep::ClientResult<lockstep::Reply> result, long expected) {
  const lockstep::Reply reply = require(std::move(result));
  const auto* const balance = reply.as<ledger::Balance>();
  if (balance != nullptr && balance->amount() == expected) return;
  std::fprintf(stderr, "request %lu did not return the balance %ld\n", reply.request(), expected);
  std::exit(1);
}

}  // namespace

int main(int argc, char** argv) {
  lockstep::ClientOptions options;
  for (int i = 1; i < argc; ++i) {
    if (options.port != 0) options.others.push_back({.port = options.port});
    options.port = static_cast<std::uint16_t>(std::atoi(argv[i]));
  }
  // The tests crash members on a loaded machine, which can outlast the default timeouts.
  if (std::getenv("LEDGER_PATIENT") != nullptr)
    options.request_timeout = options.connect_timeout = std::chrono::minutes(2);
  lockstep::Client client = require(lockstep::Client::connect(options));
  constexpr std::uint64_t first_payer = 100, payers = 16, payee = 200;
  pollfd input{0, POLLIN, 0};
  for (long round = 1; ::poll(&input, 1, 5) == 0; ++round) {
    std::uint64_t requests[payers];
    for (std::uint64_t i = 0; i < payers; ++i)
      requests[i] = require(client.send<ledger::Deposit>(branch_of(first_payer + i), first_payer + i, 3));
    for (std::uint64_t i = 0; i < payers; ++i) {
      expect_balance(client.collect(requests[i]), 2 * round + 1);
      requests[i] = require(client.send<ledger::Transfer>(branch_of(first_payer + i), first_payer + i, payee, 1));
    }
    for (const std::uint64_t request : requests) expect_balance(client.collect(request), 2 * round);
    expect_balance(client.request<ledger::GetBalance>(branch_of(payee), payee), round * long{payers});
    std::printf("%ld\n", round);
    std::fflush(stdout);
  }
}
