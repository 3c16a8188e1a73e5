// SPDX-License-Identifier: Apache-2.0
// A customer who keeps a record of when he was answered: deposits of 1 into one account by the client library, one at a
// time, until his standard input ends. Each must be answered with the balance it leads to, so no acknowledged one may
// be lost and none may run twice.
//
// usage: witness PORT[,PORT...], the ports of a cluster's nodes. Prints for each deposit when it was sent and when it
// was acknowledged, in ns of CLOCK_MONOTONIC; exit 0 if all is right, else 1 and what is not.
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

constexpr std::uint64_t account = 1'000'000'007;  // that nobody else deposits into

[[noreturn]] void give_up(const std::string& what) {
  fmt::print(stderr, "witness: {}\n", what);
  std::exit(1);  // NOLINT(concurrency-mt-unsafe): one thread
}

std::int64_t now_ns() {
  return std::chrono::steady_clock::now().time_since_epoch() / std::chrono::nanoseconds(1);
}

bool input_has_ended() {
  pollfd input{.fd = STDIN_FILENO, .events = POLLIN, .revents = 0};
  return ::poll(&input, 1, 0) != 0;
}

void deposit(lockstep::Client& client, std::int64_t balance) {
  const auto reply =
      client.request<bank::Deposit>(lockstep::ref<bank::Branch>(account % bank::branches), account, std::int64_t{1});
  if (!reply) give_up(fmt::format("deposit {}: {}", balance, reply.error().message));
  const auto* const reached = reply->as<bank::Balance>();
  if (reached == nullptr) give_up("a deposit was not answered as one");
  if (reached->amount() != balance)
    give_up(fmt::format("deposit {} led to a balance of {}", balance, reached->amount()));
}

}  // namespace

int main(int argc, char** argv) {
  if (argc != 2) give_up("usage: witness PORT[,PORT...]");
  lockstep::ClientOptions options;
  std::stringstream ports(argv[1]);
  for (std::string port; std::getline(ports, port, ',');)
    options.others.push_back({.port = static_cast<std::uint16_t>(std::stoul(port))});
  options.port = options.others.front().port;
  options.others.erase(options.others.begin());
  options.request_timeout = std::chrono::seconds(60);
  auto client = lockstep::Client::connect(options);
  if (!client) give_up(client.error().message);
  for (std::int64_t balance = 1; !input_has_ended(); ++balance) {
    const std::int64_t sent_ns = now_ns();
    deposit(*client, balance);
    fmt::print("{} {}\n", sent_ns, now_ns());
  }
}
