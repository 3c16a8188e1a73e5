// SPDX-License-Identifier: Apache-2.0
// Measures follower lag in an idle cluster. After the leader acknowledges a deposit, the follower is queried until it
// returns the new balance. The lag therefore includes execution on the follower and one query. Prints JSON in
// microseconds.
//
// usage: follower_lag LEADER-PORT FOLLOWER-PORT DEPOSITS

#include <fmt/format.h>

#include <chrono>
#include <cstdint>
#include <lockstep/client.hpp>
#include <string>
#include <thread>

#include "bank.hpp"
#include "base/clock.hpp"
#include "base/histogram.hpp"
#include "bench/support/fatal.hpp"

namespace lockstep::bench {
namespace {

constexpr std::uint64_t account = 2'000'000'003;
constexpr auto branch = ref<::bank::Branch>(account % ::bank::branches);
constexpr std::chrono::milliseconds pause{20};  // Delay between deposits. Longer than the heartbeat interval.
constexpr std::int64_t timeout_ns = 5'000'000'000;

Client connect(const char* port) {
  auto client = Client::connect({.port = static_cast<std::uint16_t>(std::stoul(port)), .discover = false});
  if (!client) fatal(client.error().message);
  return std::move(*client);
}

std::int64_t balance_in(const ClientResult<Reply>& reply) {
  if (!reply) fatal(reply.error().message);
  const auto* const balance = reply->as<::bank::Balance>();
  if (balance == nullptr) fatal("the reply is not a Balance");
  return balance->amount();
}

void measure(Client& leader, Client& follower, int deposits) {
  SystemClock clock;
  Histogram lag_ns;
  Histogram query_ns;
  Histogram deposit_ns;
  const auto deposit = [&] { return balance_in(leader.request<::bank::Deposit>(branch, account, std::int64_t{1})); };
  deposit();
  std::this_thread::sleep_for(10 * pause);  // Let the follower apply the first deposit, which creates the actor.
  for (int i = 0; i < deposits; ++i) {
    std::this_thread::sleep_for(pause);
    const std::int64_t sent_ns = clock.steady_ns();
    const std::int64_t balance = deposit();
    const std::int64_t acknowledged_ns = clock.steady_ns();
    deposit_ns.add(static_cast<std::uint64_t>(acknowledged_ns - sent_ns));
    while (true) {
      const std::int64_t queried_ns = clock.steady_ns();
      const std::int64_t observed = balance_in(follower.query_stale<::bank::GetBalance>(branch, account));
      const std::int64_t replied_ns = clock.steady_ns();
      query_ns.add(static_cast<std::uint64_t>(replied_ns - queried_ns));
      if (observed > balance) fatal("the follower's balance exceeds the leader's");
      if (observed == balance) {
        lag_ns.add(static_cast<std::uint64_t>(replied_ns - acknowledged_ns));
        break;
      }
      if (replied_ns - acknowledged_ns > timeout_ns) fatal("timed out waiting for the follower to apply a deposit");
    }
  }
  const auto us = [](const Histogram& times_ns, double percent) {
    return static_cast<double>(times_ns.percentile(percent)) / 1000;
  };
  fmt::print("{{\"p50\":{:.0f},\"p99\":{:.0f},\"max\":{:.0f},\"query\":{:.0f},\"deposit\":{:.0f}}}\n", us(lag_ns, 50),
             us(lag_ns, 99), us(lag_ns, 100), us(query_ns, 50), us(deposit_ns, 50));
}

}  // namespace
}  // namespace lockstep::bench

int main(int argc, char** argv) {
  using namespace lockstep::bench;
  if (argc != 4) fatal("usage: follower_lag LEADER-PORT FOLLOWER-PORT DEPOSITS");
  auto leader = connect(argv[1]);
  auto follower = connect(argv[2]);
  measure(leader, follower, std::stoi(argv[3]));
}
