// SPDX-License-Identifier: Apache-2.0
// Records an operation history for the linearizability checker. Each client thread sends random bank operations on a
// few accounts until SIGTERM, and prints one JSON line per finished operation (parsed by rounds/bank_load.py).
//
// usage: history_client HOST:PORT[,HOST:PORT...] CLIENTS SEED PAUSE_US
//        history_client HOST:PORT balances    (reads every account once)
// Exits with status 1 on an invalid reply, or if no node is reachable at startup.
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
constexpr std::int64_t max_amount = 50;
constexpr std::size_t max_depth = 5;  // Requests in flight per client.

std::atomic<bool> stopped{false};  // Set on SIGTERM. Relaxed ordering suffices because it guards no other data.

[[noreturn]] void die(const std::string& message) {
  fmt::print(stderr, "history_client: {}\n", message);
  std::fflush(stdout);
  std::_Exit(1);  // Skip static destructors, because other threads are still running.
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

/// Connects with retries, because the cluster may be unavailable when the client starts.
lockstep::Client connect(const lockstep::ClientOptions& options) {
  for (int tries = 0;; ++tries) {
    auto client = lockstep::Client::connect(options);
    if (client) return std::move(*client);
    if (tries == 100) die(client.error().message);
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

/// Prints one history entry. `result` must be a JSON value.
void print_entry(std::size_t test_client, const Operation& operation, std::string_view outcome,
                 std::string_view result) {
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
      : number_(number), read_only_(number == 1), client_(connect(options)), random_(seed * 1000 + number) {}

  void run(std::chrono::microseconds pause) {
    const std::size_t depth = 1 + number_ % max_depth;
    while (!stopped.load(std::memory_order_relaxed)) {
      send_random();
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

  void send_random() {
    Operation operation{"", random_() % accounts, random_() % accounts, 0, now_ns()};
    operation.amount = 1 + static_cast<std::int64_t>(random_() % max_amount);
    const std::uint64_t dice = random_() % 10;
    if (read_only_ || dice < 2) {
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
      if (!is_retryable(number.error())) die(number.error().message);
    }
  }
  void collect() {
    const InFlight oldest = in_flight_.front();
    in_flight_.pop_front();
    for (;;) {
      const auto reply = client_.collect(oldest.number);
      if (reply) return print_entry(number_, oldest.operation, "ok", result_of(*reply));
      if (is_retryable(reply.error())) continue;               // The request is still in flight.
      if (reply.error().trap == lockstep::TrapKind::no_actor)  // Never written to, so the balance is 0.
        return print_entry(number_, oldest.operation, "ok", "0");
      if (reply.error().kind != lockstep::ClientError::Kind::unknown)
        die(fmt::format("{} failed: {}", oldest.operation.kind, reply.error().message));
      return print_entry(number_, oldest.operation, "unknown", "null");
    }
  }
  static bool is_retryable(const lockstep::ClientError& error) {
    return error.kind == lockstep::ClientError::Kind::timeout || error.kind == lockstep::ClientError::Kind::closed;
  }
  static std::string result_of(const lockstep::Reply& reply) {
    if (const auto* const balance = reply.as<bank::Balance>()) return fmt::format("{}", balance->amount());
    if (reply.as<bank::Transferred>() != nullptr) return "\"done\"";
    const auto* const rejected = reply.as<bank::Rejected>();
    if (rejected == nullptr || rejected->reason() != bank::Reason::InsufficientFunds) die("unexpected reply type");
    return "\"rejected\"";
  }

  std::size_t number_;
  bool read_only_;  ///< If true, sends only reads. Tests failover for a client that never opens a session.
  lockstep::Client client_;
  std::mt19937_64 random_;
  std::deque<InFlight> in_flight_;
};

int print_balances(const lockstep::ClientOptions& options) {
  lockstep::Client client = connect(options);
  for (std::uint64_t account = 0; account < accounts; ++account) {
    const Operation operation{"balance", account, account, 0, now_ns()};
    const auto reply = client.request<bank::GetBalance>(branch_of(account), account);
    if (!reply || reply->as<bank::Balance>() == nullptr) die("cannot read a balance");
    print_entry(0, operation, "ok", fmt::format("{}", reply->as<bank::Balance>()->amount()));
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
  if (arguments.size() == 2 && arguments[1] == "balances") return print_balances(options_for(arguments[0]));
  if (arguments.size() != 4)
    die("usage: history_client HOST:PORT[,HOST:PORT...] CLIENTS SEED PAUSE_US | HOST:PORT balances");
  sigset_t signals;
  ::sigemptyset(&signals);
  ::sigaddset(&signals, SIGTERM);
  ::pthread_sigmask(SIG_BLOCK, &signals, nullptr);  // The client threads inherit this mask.
  const lockstep::ClientOptions options = options_for(arguments[0]);
  const std::uint64_t seed = std::stoull(arguments[2]);
  const std::chrono::microseconds pause(std::stoll(arguments[3]));
  std::vector<std::thread> test_clients;
  for (std::size_t i = 1; i <= std::stoull(arguments[1]); ++i)
    test_clients.emplace_back([=] { TestClient(i, options, seed).run(pause); });
  wait_for_sigterm(signals);
  for (std::thread& test_client : test_clients) test_client.join();
}
