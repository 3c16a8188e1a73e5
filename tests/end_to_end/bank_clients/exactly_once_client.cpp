// SPDX-License-Identifier: Apache-2.0
// Sends pipelined deposits and transfers to the bank, and checks that each executes exactly once despite node failures.
// Every deposit adds 1 and returns the new balance, so an account's replies must be 1, 2, 3, ... with no gap or repeat.
//
// usage: exactly_once_client PORT[,PORT...] REQUESTS, where a PORT may also be ipc:PATH
// Prints the number of requests sent after every 1000. Exits with status 1 if a check fails.
#include <fmt/format.h>

#include <cstdlib>
#include <deque>
#include <lockstep/client.hpp>
#include <sstream>
#include <string>
#include <vector>

#include "bank.hpp"

namespace {

constexpr std::uint64_t deposit_accounts = 64;
constexpr std::uint64_t first_transfer_account = 1000;
constexpr std::uint64_t transfer_accounts = 64;
constexpr std::int64_t opening_balance = 1'000'000;
constexpr std::size_t depth = 256;

[[noreturn]] void die(const std::string& message) {
  fmt::print(stderr, "exactly_once_client: {}\n", message);
  std::exit(1);  // NOLINT(concurrency-mt-unsafe): single-threaded
}

lockstep::Ref<bank::Branch> branch_of(std::uint64_t account) {
  return lockstep::ref<bank::Branch>(account % bank::branches);
}

class TestClient {
 public:
  TestClient(lockstep::Client client, std::uint64_t requests)
      : client_(std::move(client)), requests_(requests), deposits_(deposit_accounts) {}

  void run() {
    for (std::uint64_t i = 0; i < transfer_accounts; ++i) {
      const std::uint64_t account = first_transfer_account + i;
      if (!client_.request<bank::Deposit>(branch_of(account), account, opening_balance))
        die("the opening deposit failed");
    }
    for (std::uint64_t i = 0; i < requests_; ++i) {
      if (i % 4 == 3)
        transfer(i);
      else
        deposit(i % deposit_accounts);
      if (pending_.size() >= depth) collect();
      if (i % 1000 == 0) fmt::print("{}\n", i);
      std::fflush(stdout);
    }
    while (!pending_.empty()) collect();
    check();
  }

 private:
  struct Pending {
    std::uint64_t number = 0;
    std::uint64_t account = 0;
    std::int64_t balance = 0;  ///< Balance that the reply to a deposit must report. 0 marks a transfer.
  };

  void deposit(std::uint64_t account) {
    const auto number = client_.send<bank::Deposit>(branch_of(account), account, std::int64_t{1});
    if (!number) die(number.error().message);
    pending_.push_back({*number, account, ++deposits_[account]});
  }
  void transfer(std::uint64_t i) {
    const std::uint64_t from = first_transfer_account + i * 7 % transfer_accounts;
    const std::uint64_t to = first_transfer_account + i * 13 % transfer_accounts;
    const auto number = client_.send<bank::Transfer>(branch_of(from), from, to, std::int64_t{3});
    if (!number) die(number.error().message);
    pending_.push_back({*number, from, 0});
  }
  void collect() {
    const Pending oldest = pending_.front();
    pending_.pop_front();
    const auto reply = client_.collect(oldest.number);
    if (!reply) die(fmt::format("request {}: {}", oldest.number, reply.error().message));
    if (oldest.balance == 0) {
      if (reply->as<bank::Transferred>() == nullptr) die("unexpected reply to a transfer");
      return;
    }
    const auto* const balance = reply->as<bank::Balance>();
    if (balance == nullptr) die("unexpected reply to a deposit");
    if (balance->amount() != oldest.balance)
      die(fmt::format("expected balance {} after a deposit to account {}, got {}", oldest.balance, oldest.account,
                      balance->amount()));
  }
  std::int64_t balance_of(std::uint64_t account) {
    const auto reply = client_.request<bank::GetBalance>(branch_of(account), account);
    if (!reply || reply->as<bank::Balance>() == nullptr) die("cannot read a balance");
    return reply->as<bank::Balance>()->amount();
  }
  void check() {
    for (std::uint64_t account = 0; account < deposit_accounts; ++account) {
      if (balance_of(account) != deposits_[account]) die(fmt::format("account {} has the wrong balance", account));
    }
    std::int64_t sum = 0;
    for (std::uint64_t i = 0; i < transfer_accounts; ++i) sum += balance_of(first_transfer_account + i);
    if (sum != static_cast<std::int64_t>(transfer_accounts) * opening_balance)
      die(fmt::format("transfers changed the total balance to {}, expected {}", sum,
                      static_cast<std::int64_t>(transfer_accounts) * opening_balance));
  }

  lockstep::Client client_;
  std::uint64_t requests_;
  std::vector<std::int64_t> deposits_;
  std::deque<Pending> pending_;
};

}  // namespace

int main(int argc, char** argv) {
  if (argc != 3) die("usage: exactly_once_client PORT[,PORT...] REQUESTS");
  lockstep::ClientOptions options;
  std::stringstream ports(argv[1]);
  for (std::string port; std::getline(ports, port, ',');)
    options.others.push_back(port.starts_with("ipc:")
                                 ? lockstep::NodeAddress{.host = port}
                                 : lockstep::NodeAddress{.port = static_cast<std::uint16_t>(std::stoul(port))});
  options.host = options.others.front().host;
  options.port = options.others.front().port;
  options.others.erase(options.others.begin());
  options.request_timeout = std::chrono::seconds(60);
  auto client = lockstep::Client::connect(options);
  if (!client) die(client.error().message);
  TestClient(std::move(*client), std::stoull(argv[2])).run();
}
