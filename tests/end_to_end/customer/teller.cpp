// SPDX-License-Identifier: Apache-2.0
// Customers of a bank by the client library, a thread each, that write down what they asked and were told: balances,
// deposits, withdrawals and transfers between a few accounts, one after the other or some at once, whatever becomes of
// the nodes meanwhile. A line of JSON is written to stdout as each operation ends, until SIGTERM.
//
// usage: teller HOST:PORT[,HOST:PORT...] CUSTOMERS SEED PAUSE_US     (the members of a cluster)
//        teller HOST:PORT balances                                  (of all accounts, as the node has them)
// Exit 0: all was answered or is noted as unknown; 1: something was answered that cannot be right, or no node was
// there.
#include <fmt/format.h>
#include <pthread.h>
#include <signal.h>

#include <atomic>
#include <chrono>
#include <cstdio>
#include <cstdlib>
#include <deque>
#include <lockstep/client.hpp>
#include <mutex>
#include <random>
#include <sstream>
#include <string>
#include <string_view>
#include <thread>
#include <vector>

#include "bank.hpp"

namespace {

constexpr std::uint64_t accounts = 24;
constexpr std::int64_t largest_amount = 50;
constexpr std::size_t largest_depth = 5;  // requests of one customer at once

std::atomic<bool> stopped{false};  // relaxed: nothing is published by it

[[noreturn]] void give_up(const std::string& what) {
  fmt::print(stderr, "teller: {}\n", what);
  std::fflush(stdout);
  std::_Exit(1);  // other customers may be in the middle of a line
}

std::int64_t now_ns() {
  return std::chrono::duration_cast<std::chrono::nanoseconds>(std::chrono::steady_clock::now().time_since_epoch())
      .count();
}

lockstep::Ref<bank::Branch> branch_of(std::uint64_t account) {
  return lockstep::ref<bank::Branch>(account % bank::branches);
}

lockstep::ClientOptions options_for(const std::string& addresses) {
  lockstep::ClientOptions options;
  std::stringstream list(addresses);
  for (std::string address; std::getline(list, address, ',');) {
    const std::size_t colon = address.rfind(':');
    options.others.push_back(
        {address.substr(0, colon), static_cast<std::uint16_t>(std::stoul(address.substr(colon + 1)))});
  }
  options.host = options.others.front().host;
  options.port = options.others.front().port;
  options.others.erase(options.others.begin());
  return options;
}

/// A node may be down, or all of them without a leader, when a customer comes.
lockstep::Client connect(const lockstep::ClientOptions& options) {
  for (int tries = 0;; ++tries) {
    auto client = lockstep::Client::connect(options);
    if (client) return std::move(*client);
    if (tries == 100) give_up(client.error().message);
    std::this_thread::sleep_for(std::chrono::milliseconds(100));
  }
}

struct Operation {
  std::string_view kind;
  std::uint64_t account = 0;
  std::uint64_t to = 0;
  std::int64_t amount = 0;
  std::int64_t invoked_ns = 0;
};

/// `result` as JSON.
void note(std::size_t test_client, const Operation& operation, std::string_view outcome, std::string_view result) {
  static std::mutex mutex;
  const std::scoped_lock lock(mutex);
  fmt::print(R"({{"client": "{}", "kind": "{}", "account": {}, "to": {}, "amount": {}, "invoked_ns": {}, )"
             R"("completed_ns": {}, "outcome": "{}", "result": {}}})"
             "\n",
             test_client, operation.kind, operation.account, operation.to, operation.amount, operation.invoked_ns,
             now_ns(), outcome, result);
  std::fflush(stdout);
}

class TestClient {
 public:
  TestClient(std::size_t number, const lockstep::ClientOptions& options, std::uint64_t seed)
      : number_(number), only_asks_(number == 1), client_(connect(options)), random_(seed * 1000 + number) {}

  void run(std::chrono::microseconds pause) {
    const std::size_t depth = 1 + number_ % largest_depth;
    while (!stopped.load(std::memory_order_relaxed)) {
      ask();
      if (in_flight_.size() < depth) continue;
      collect();
      std::this_thread::sleep_for(pause);
    }
    while (!in_flight_.empty()) collect();
  }

 private:
  struct InFlight {
    std::uint64_t number = 0;
    Operation operation;
  };

  void ask() {
    Operation operation{"", random_() % accounts, random_() % accounts, 0, now_ns()};
    operation.amount = 1 + static_cast<std::int64_t>(random_() % largest_amount);
    const std::uint64_t dice = random_() % 10;
    if (only_asks_ || dice < 2) {
      send<bank::GetBalance>(operation, "balance", operation.account);
    } else if (dice < 5) {
      send<bank::Deposit>(operation, "deposit", operation.account, operation.amount);
    } else if (dice < 7) {
      send<bank::Withdraw>(operation, "withdraw", operation.account, operation.amount);
    } else {
      send<bank::Transfer>(operation, "transfer", operation.account, operation.to, operation.amount);
    }
  }
  template <class Message, class... Fields>
  void send(Operation& operation, std::string_view kind, const Fields&... fields) {
    operation.kind = kind;
    for (;;) {
      const auto number = client_.send<Message>(branch_of(operation.account), fields...);
      if (number) return in_flight_.push_back({*number, operation});
      if (!may_be_tried_again(number.error())) give_up(number.error().message);
    }
  }
  void collect() {
    const InFlight oldest = in_flight_.front();
    in_flight_.pop_front();
    for (;;) {
      const auto reply = client_.collect(oldest.number);
      if (reply) return note(number_, oldest.operation, "ok", result_of(*reply));
      if (may_be_tried_again(reply.error())) continue;         // it is still in flight
      if (reply.error().trap == lockstep::TrapKind::no_actor)  // a query makes none: nobody has been there yet
        return note(number_, oldest.operation, "ok", "0");
      if (reply.error().kind != lockstep::ClientError::Kind::unknown)
        give_up(fmt::format("a {} was answered: {}", oldest.operation.kind, reply.error().message));
      return note(number_, oldest.operation, "unknown", "null");
    }
  }
  static bool may_be_tried_again(const lockstep::ClientError& error) {
    return error.kind == lockstep::ClientError::Kind::timeout || error.kind == lockstep::ClientError::Kind::closed;
  }
  static std::string result_of(const lockstep::Reply& reply) {
    if (const auto* const balance = reply.as<bank::Balance>()) return fmt::format("{}", balance->amount());
    if (reply.as<bank::Transferred>() != nullptr) return "\"done\"";
    const auto* const rejected = reply.as<bank::Rejected>();
    if (rejected == nullptr || rejected->reason() != bank::Reason::InsufficientFunds)
      give_up("an answer is not one of the question");
    return "\"rejected\"";
  }

  std::size_t number_;
  bool only_asks_;  ///< so that it has no session, and finds out only by asking that a member does not lead
  lockstep::Client client_;
  std::mt19937_64 random_;
  std::deque<InFlight> in_flight_;
};

int tell_balances(const lockstep::ClientOptions& options) {
  lockstep::Client client = connect(options);
  for (std::uint64_t account = 0; account < accounts; ++account) {
    const Operation operation{"balance", account, account, 0, now_ns()};
    const auto reply = client.request<bank::GetBalance>(branch_of(account), account);
    if (!reply || reply->as<bank::Balance>() == nullptr) give_up("a balance was not told");
    note(0, operation, "ok", fmt::format("{}", reply->as<bank::Balance>()->amount()));
  }
  return 0;
}

void wait_for_sigterm(const sigset_t& signals) {
  int signal = 0;
  ::sigwait(&signals, &signal);
  stopped.store(true, std::memory_order_relaxed);
}

}  // namespace

int main(int argc, char** argv) {
  const std::vector<std::string> arguments(argv + 1, argv + argc);
  if (arguments.size() == 2 && arguments[1] == "balances") return tell_balances(options_for(arguments[0]));
  if (arguments.size() != 4)
    give_up("usage: teller HOST:PORT[,HOST:PORT...] CUSTOMERS SEED PAUSE_US | HOST:PORT balances");
  sigset_t signals;
  ::sigemptyset(&signals);
  ::sigaddset(&signals, SIGTERM);
  ::pthread_sigmask(SIG_BLOCK, &signals, nullptr);  // for all threads: one waits for it
  const lockstep::ClientOptions options = options_for(arguments[0]);
  const std::uint64_t seed = std::stoull(arguments[2]);
  const std::chrono::microseconds pause(std::stoll(arguments[3]));
  std::vector<std::thread> test_clients;
  for (std::size_t i = 1; i <= std::stoull(arguments[1]); ++i)
    test_clients.emplace_back([=] { TestClient(i, options, seed).run(pause); });
  wait_for_sigterm(signals);
  for (std::thread& test_client : test_clients) test_client.join();
}
