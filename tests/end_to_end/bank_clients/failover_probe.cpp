// SPDX-License-Identifier: Apache-2.0
// Measures failover as a client sees it. Deposits 1 into one account, one request at a time, until stdin is closed.
// Checks every returned balance, which detects lost and duplicated deposits.
//
// usage: failover_probe PORT[,PORT...]
// Prints the send and reply times of each deposit in CLOCK_MONOTONIC nanoseconds. Exits with status 1 if a check fails.
#include <fmt/format.h>
#include <poll.h>
#include <unistd.h>

#include <chrono>
#include <cstdint>
#include <cstdlib>
#include <lockstep/client.hpp>
#include <sstream>
#include <string>

#include "bank.hpp"

namespace {

constexpr std::uint64_t account = 1'000'000'007;  // No other client uses this account.

[[noreturn]] void die(const std::string& message) {
  fmt::print(stderr, "failover_probe: {}\n", message);
  std::exit(1);  // NOLINT(concurrency-mt-unsafe): single-threaded
}

std::int64_t now_ns() {
  return std::chrono::steady_clock::now().time_since_epoch() / std::chrono::nanoseconds(1);
}

bool stdin_closed() {
  pollfd input{.fd = STDIN_FILENO, .events = POLLIN, .revents = 0};
  return ::poll(&input, 1, 0) != 0;
}

void deposit(lockstep::Client& client, std::int64_t balance) {
  const auto reply =
      client.request<bank::Deposit>(lockstep::ref<bank::Branch>(account % bank::branches), account, std::int64_t{1});
  if (!reply) die(fmt::format("deposit {}: {}", balance, reply.error().message));
  const auto* const actual = reply->as<bank::Balance>();
  if (actual == nullptr) die("unexpected reply to a deposit");
  if (actual->amount() != balance)
    die(fmt::format("expected balance {} after a deposit, got {}", balance, actual->amount()));
}

}  // namespace

int main(int argc, char** argv) {
  if (argc != 2) die("usage: failover_probe PORT[,PORT...]");
  lockstep::ClientOptions options;
  std::stringstream ports(argv[1]);
  for (std::string port; std::getline(ports, port, ',');)
    options.others.push_back({.port = static_cast<std::uint16_t>(std::stoul(port))});
  options.port = options.others.front().port;
  options.others.erase(options.others.begin());
  options.request_timeout = std::chrono::seconds(60);
  auto client = lockstep::Client::connect(options);
  if (!client) die(client.error().message);
  for (std::int64_t balance = 1; !stdin_closed(); ++balance) {
    const std::int64_t sent_ns = now_ns();
    deposit(*client, balance);
    fmt::print("{} {}\n", sent_ns, now_ns());
  }
}
