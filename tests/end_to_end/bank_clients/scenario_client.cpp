// SPDX-License-Identifier: Apache-2.0
// The C++ client that client_scenario_test.py runs. See that script for what the client must do.
// usage: scenario_client PORT ACCOUNT AUTHORITY
#include <fmt/format.h>
#include <poll.h>

#include <lockstep/async_client.hpp>

#include <algorithm>
#include <cstdio>
#include <cstdlib>
#include <map>
#include <set>
#include <string>

#include "bank.hpp"

namespace {

void require(bool condition, const std::string& failure) {
  if (condition) return;
  fmt::print(stderr, "{}\n", failure);
  std::_Exit(1);
}

class Scenario {
 public:
  Scenario(const lockstep::ClientOptions& options, std::uint64_t account)
      : client_(lockstep::AsyncClient::create(options).value()), account_(account) {}

  void run() {
    require(client_.subscribe(branch(), "postings", lockstep::StreamStart::oldest).has_value(), "cannot subscribe");
    while (!is_stopping_ || lowest() < sent_ || client_.in_flight() != 0) {
      pollfd entry{client_.descriptor(), POLLIN, 0};
      ::poll(&entry, 1, client_.timeout_ms());
      client_.process();
      while (const auto done = client_.next_completion()) on_reply(done->result);
      while (const auto item = client_.next_item()) on_item(*item);
      std::fflush(stdout);
    }
    require(std::ssize(replies_) == sent_ && *replies_.rbegin() == sent_, "the replies are not consecutive balances");
  }

 private:
  static lockstep::Ref<bank::Branch> branch() { return lockstep::ref<bank::Branch>(0); }
  std::int64_t lowest() { return std::min({balances_[16], balances_[32], balances_[48]}); }

  void on_reply(const lockstep::ClientResult<lockstep::Reply>& reply) {
    require(reply && reply->as<bank::Balance>() != nullptr, reply ? "a deposit was rejected" : reply.error().message);
    replies_.insert(reply->as<bank::Balance>()->amount());
  }

  void on_item(const lockstep::SubscriptionItem& item) {
    if (const auto* posted = item.as<bank::Posted>()) {
      fmt::print("{} {} {}\n", item.position.text(), posted->account(), posted->balance());
      ++balances_[posted->account()];
      is_stopping_ |= posted->account() == 0;
    } else {
      require(item.kind == lockstep::SubscriptionItem::Kind::start, "unexpected item: " + item.error.message);
    }
    for (; !is_stopping_ && sent_ < lowest() + 8; ++sent_)
      require(client_.send<bank::Deposit>(branch(), account_, std::int64_t{1}).has_value(), "cannot send");
  }

  lockstep::AsyncClient client_;
  std::uint64_t account_;
  std::map<std::uint64_t, std::int64_t> balances_;
  std::set<std::int64_t> replies_;
  std::int64_t sent_ = 0;
  bool is_stopping_ = false;
};

}  // namespace

int main(int argc, char** argv) {
  const char* token = std::getenv("LOCKSTEP_TOKEN");
  if (argc != 4 || token == nullptr) return 2;
  const lockstep::ClientOptions options{.port = static_cast<std::uint16_t>(std::stoul(argv[1])),
                                        .request_timeout = std::chrono::seconds(120),
                                        .security = {.token = token, .authority = argv[3]}};
  Scenario(options, std::stoull(argv[2])).run();
}
