// SPDX-License-Identifier: Apache-2.0
// How long an idle follower is behind: the bank's leader is asked for one deposit, and from its acknowledgement on each
// follower is asked for the balance, again and again, until it tells the new one. So the figure holds the way of the
// question too, and that the follower has executed the deposit. Then nothing for a while. Prints JSON, in us.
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
#include "bench/support/need.hpp"

namespace lockstep::bench {
namespace {

constexpr std::uint64_t account = 2'000'000'003;
constexpr auto branch = ref<::bank::Branch>(account % ::bank::branches);
constexpr std::chrono::milliseconds pause{20};  // longer than a heartbeat: whoever waits for that is seen
constexpr std::int64_t patience_ns = 5'000'000'000;

Client connect(const char* port) {
  auto client = Client::connect({.port = static_cast<std::uint16_t>(std::stoul(port))});
  if (!client) give_up(client.error().message);
  return std::move(*client);
}

std::int64_t balance_in(const ClientResult<Reply>& reply) {
  if (!reply) give_up(reply.error().message);
  const auto* const balance = reply->as<::bank::Balance>();
  if (balance == nullptr) give_up("what was answered is no balance");
  return balance->amount();
}

void measure(Client& leader, Client& follower, int deposits) {
  SystemClock clock;
  Histogram lag_ns;
  Histogram question_ns;
  Histogram deposit_ns;
  const auto deposit = [&] { return balance_in(leader.request<::bank::Deposit>(branch, account, std::int64_t{1})); };
  deposit();
  std::this_thread::sleep_for(10 * pause);  // until the branch is everywhere: before, a question about it is refused
  for (int i = 0; i < deposits; ++i) {
    std::this_thread::sleep_for(pause);
    const std::int64_t sent_ns = clock.steady_ns();
    const std::int64_t balance = deposit();
    const std::int64_t acknowledged_ns = clock.steady_ns();
    deposit_ns.add(static_cast<std::uint64_t>(acknowledged_ns - sent_ns));
    while (true) {
      const std::int64_t asked_ns = clock.steady_ns();
      const std::int64_t told = balance_in(follower.query_stale<::bank::GetBalance>(branch, account));
      const std::int64_t replied_ns = clock.steady_ns();
      question_ns.add(static_cast<std::uint64_t>(replied_ns - asked_ns));
      if (told > balance) give_up("a follower told of more than there is");
      if (told == balance) {
        lag_ns.add(static_cast<std::uint64_t>(replied_ns - acknowledged_ns));
        break;
      }
      if (replied_ns - acknowledged_ns > patience_ns) give_up("a follower did not follow");
    }
  }
  const auto us = [](const Histogram& times_ns, double percent) {
    return static_cast<double>(times_ns.percentile(percent)) / 1000;
  };
  fmt::print("{{\"p50\":{:.0f},\"p99\":{:.0f},\"max\":{:.0f},\"question\":{:.0f},\"deposit\":{:.0f}}}\n",
             us(lag_ns, 50), us(lag_ns, 99), us(lag_ns, 100), us(question_ns, 50), us(deposit_ns, 50));
}

}  // namespace
}  // namespace lockstep::bench

int main(int argc, char** argv) {
  using namespace lockstep::bench;
  if (argc != 4) give_up("usage: follower_lag LEADER-PORT FOLLOWER-PORT DEPOSITS");
  auto leader = connect(argv[1]);
  auto follower = connect(argv[2]);
  measure(leader, follower, std::stoi(argv[3]));
}
