// SPDX-License-Identifier: Apache-2.0
// Clients of the bank example for tests and benchmarks. Each exits with status 1 if a check fails.
#include <fmt/format.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <unistd.h>

#include <algorithm>
#include <atomic>
#include <chrono>
#include <cstdio>
#include <cstdlib>
#include <deque>
#include <fstream>
#include <lockstep/async_client.hpp>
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

constexpr std::string_view usage = R"(usage: bank_client exactly-once NODES REQUESTS
       bank_client failover NODES
       bank_client history NODES CLIENTS SEED PAUSE_US
       bank_client balances NODES
       bank_client scenario NODES ACCOUNT CLIENTS AUTHORITY TOKEN_FILE
NODES is a comma-separated list of PORT, HOST:PORT or ipc:PATH.)";

[[noreturn]] void die(const std::string& message) {
  fmt::print(stderr, "bank_client: {}\n", message);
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

void require(bool condition, const std::string& failure) {
  if (!condition) die(failure);
}

lockstep::NodeAddress parse_address(const std::string& text) {
  if (text.starts_with("ipc:")) return {.host = text};
  const std::size_t colon = text.rfind(':');
  if (colon == std::string::npos) return {.port = static_cast<std::uint16_t>(std::stoul(text))};
  return {text.substr(0, colon), static_cast<std::uint16_t>(std::stoul(text.substr(colon + 1)))};
}

lockstep::ClientOptions options_for(const std::string& nodes) {
  lockstep::ClientOptions options;
  std::stringstream list(nodes);
  for (std::string address; std::getline(list, address, ',');) options.others.push_back(parse_address(address));
  require(!options.others.empty(), std::string(usage));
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

/// Sends pipelined deposits and transfers, and checks that each executes exactly once despite node failures. Every
/// deposit adds 1 and returns the new balance, so an account's replies must be 1, 2, 3, ... with no gap or repeat.
/// Prints the number of requests sent after every 1000.
class ExactlyOnceClient {
 public:
  ExactlyOnceClient(lockstep::Client client, std::uint64_t requests)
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
  static constexpr std::uint64_t deposit_accounts = 64;
  static constexpr std::uint64_t first_transfer_account = 1000;
  static constexpr std::uint64_t transfer_accounts = 64;
  static constexpr std::int64_t opening_balance = 1'000'000;
  static constexpr std::size_t depth = 256;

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

bool stdin_closed() {
  pollfd input{.fd = STDIN_FILENO, .events = POLLIN, .revents = 0};
  return ::poll(&input, 1, 0) != 0;
}

/// Measures failover as a client sees it. Deposits 1 into one account, one request at a time, until stdin is closed.
/// Checks every returned balance. Prints the send and reply times of each deposit in CLOCK_MONOTONIC nanoseconds.
void probe_failover(lockstep::Client client) {
  constexpr std::uint64_t account = 1'000'000'007;  // No other client uses this account.
  for (std::int64_t balance = 1; !stdin_closed(); ++balance) {
    const std::int64_t sent_ns = now_ns();
    const auto reply = client.request<bank::Deposit>(branch_of(account), account, std::int64_t{1});
    if (!reply) die(fmt::format("deposit {}: {}", balance, reply.error().message));
    const auto* const actual = reply->as<bank::Balance>();
    if (actual == nullptr) die("unexpected reply to a deposit");
    if (actual->amount() != balance)
      die(fmt::format("expected balance {} after a deposit, got {}", balance, actual->amount()));
    fmt::print("{} {}\n", sent_ns, now_ns());
  }
}

constexpr std::uint64_t history_accounts = 24;
constexpr std::int64_t max_amount = 50;
constexpr std::size_t max_depth = 5;  // Requests in flight per client.

std::atomic<bool> stopped{false};  // Set on SIGTERM. Relaxed ordering suffices because it guards no other data.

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

/// Sends random operations on a few accounts, and prints one JSON line for each finished one.
class HistoryClient {
 public:
  HistoryClient(std::size_t number, const lockstep::ClientOptions& options, std::uint64_t seed)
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
    Operation operation{"", random_() % history_accounts, random_() % history_accounts, 0, now_ns()};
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
    using enum lockstep::ClientError::Kind;
    return error.kind == timeout || error.kind == closed || error.kind == unreachable;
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

/// Reads every account of the history once.
void print_balances(const lockstep::ClientOptions& options) {
  lockstep::Client client = connect(options);
  for (std::uint64_t account = 0; account < history_accounts; ++account) {
    const Operation operation{"balance", account, account, 0, now_ns()};
    const auto reply = client.request<bank::GetBalance>(branch_of(account), account);
    if (!reply || reply->as<bank::Balance>() == nullptr) die("cannot read a balance");
    print_entry(0, operation, "ok", fmt::format("{}", reply->as<bank::Balance>()->amount()));
  }
}

/// Records a history for the linearizability checker until SIGTERM. rounds/bank_load.py reads the output.
void record_history(const lockstep::ClientOptions& options, std::size_t clients, std::uint64_t seed,
                    std::chrono::microseconds pause) {
  sigset_t signals;
  ::sigemptyset(&signals);
  ::sigaddset(&signals, SIGTERM);
  ::pthread_sigmask(SIG_BLOCK, &signals, nullptr);  // The client threads inherit this mask.
  std::vector<std::thread> threads;
  for (std::size_t i = 1; i <= clients; ++i) threads.emplace_back([=] { HistoryClient(i, options, seed).run(pause); });
  int signal = 0;
  ::sigwait(&signals, &signal);
  stopped.store(true, std::memory_order_relaxed);
  for (std::thread& thread : threads) thread.join();
}

/// The C++ client of client_scenario_test.py, which describes the rules.
class ScenarioClient {
 public:
  ScenarioClient(const lockstep::ClientOptions& options, std::uint64_t account, std::uint64_t clients)
      : client_(lockstep::AsyncClient::create(options).value()), account_(account), events_(clients) {}

  void run() {
    require(client_.subscribe(branch(), "postings", lockstep::StreamStart::oldest).has_value(), "cannot subscribe");
    require(client_.watch<bank::GetTotal>(branch()).has_value(), "cannot watch");
    send_deposits();
    while (!is_stopping_ || lowest() < sent_ || replies_ < sent_ || total_ != std::ssize(events_) * sent_ + 1) {
      pollfd entry{client_.descriptor(), POLLIN, 0};
      ::poll(&entry, 1, client_.timeout_ms());
      client_.process();
      while (const auto done = client_.next_completion()) on_reply(done->result);
      while (const auto item = client_.next_item()) on_item(*item);
      std::fflush(stdout);
    }
    fmt::print("session {}\n", client_.session());
  }

 private:
  static lockstep::Ref<bank::Branch> branch() { return lockstep::ref<bank::Branch>(0); }
  [[nodiscard]] std::int64_t lowest() const { return std::ranges::min(events_); }

  void send_deposits() {
    for (; !is_stopping_ && sent_ < lowest() + 8; ++sent_)
      require(client_.send<bank::Deposit>(branch(), account_, std::int64_t{1}).has_value(), "cannot send");
  }

  void on_reply(const lockstep::ClientResult<lockstep::Reply>& reply) {
    require(reply && reply->as<bank::Balance>() != nullptr, reply ? "a deposit was rejected" : reply.error().message);
    fmt::print("reply {}\n", reply->as<bank::Balance>()->amount());
    ++replies_;
    if (replies_ == 1) fmt::print("session {}\n", client_.session());
  }

  void on_item(const lockstep::SubscriptionItem& item) {
    if (const auto* posted = item.as<bank::Posted>()) {
      fmt::print("event {} {} {}\n", item.position.text(), posted->account(), posted->balance());
      is_stopping_ |= posted->account() == 0;
      if (posted->account() != 0) ++events_.at(posted->account() / bank::branches - 1);
      send_deposits();
    } else if (const auto* total = item.as<bank::Total>()) {
      total_ = total->amount();
      fmt::print("total {}\n", total_);
    } else {
      require(item.kind == lockstep::SubscriptionItem::Kind::start, "unexpected item: " + item.error.message);
    }
  }

  lockstep::AsyncClient client_;
  std::uint64_t account_;
  std::vector<std::int64_t> events_;  ///< The number of events of each client's account.
  std::int64_t sent_ = 0;
  std::int64_t replies_ = 0;
  std::int64_t total_ = -1;
  bool is_stopping_ = false;
};

std::string first_word_of(const char* path) {
  std::string word;
  std::ifstream(path) >> word;
  return word;
}

lockstep::Client connect_with_long_timeout(lockstep::ClientOptions options) {
  options.request_timeout = std::chrono::seconds(60);
  return connect(options);
}

}  // namespace

int main(int argc, char** argv) {
  require(argc >= 3, std::string(usage));
  const std::string_view command = argv[1];
  lockstep::ClientOptions options = options_for(argv[2]);
  if (command == "exactly-once" && argc == 4) {
    ExactlyOnceClient(connect_with_long_timeout(options), std::stoull(argv[3])).run();
  } else if (command == "failover" && argc == 3) {
    probe_failover(connect_with_long_timeout(options));
  } else if (command == "history" && argc == 6) {
    record_history(options, std::stoull(argv[3]), std::stoull(argv[4]), std::chrono::microseconds(std::stoll(argv[5])));
  } else if (command == "balances" && argc == 3) {
    print_balances(options);
  } else if (command == "scenario" && argc == 7) {
    options.request_timeout = std::chrono::seconds(120);
    options.security = {.authority = argv[5], .current_token = [path = argv[6]] { return first_word_of(path); }};
    ScenarioClient(options, std::stoull(argv[3]), std::stoull(argv[4])).run();
  } else {
    die(std::string(usage));
  }
}
