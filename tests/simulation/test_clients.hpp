// SPDX-License-Identifier: Apache-2.0
#pragma once

/// All clients of a simulated cluster. Clients that write are pointed at the current leader. Read-only clients
/// (RegisterReader) search for the leader themselves, so they may query any member. Not thread-safe.

#include <algorithm>
#include <deque>
#include <functional>
#include <memory>
#include <optional>
#include <random>
#include <string>
#include <vector>

#include "tests/simulation/register_client.hpp"
#include "tests/simulation/register_reader.hpp"
#include "tests/simulator/simulated_members.hpp"

namespace lockstep::testing {

class TestClients {
 public:
  TestClients(SimulatedMembers& members, std::uint64_t depositors, std::uint64_t seed, std::uint64_t register_users = 0,
              std::uint64_t register_readers = 0)
      : members_(members) {
    for (std::uint64_t i = 0; i < depositors; ++i)
      depositors_.push_back(clients_.emplace_back(std::make_unique<SimulatedClient>(100 + i, seed * 10 + i)).get());
    for (std::uint64_t i = 0; i < register_users; ++i) {
      auto user = std::make_unique<RegisterClient>(200 + i, seed * 10 + 5 + i,
                                                   [&members] { return members.clock().steady_ns(); });
      register_users_.push_back(user.get());
      clients_.push_back(std::move(user));
    }
    for (std::uint64_t i = 0; i < register_readers; ++i) readers_.emplace_back(members, seed * 10 + 50 + i);
  }

  /// Sends each new connection to a random running member, as a load balancer does.
  void use_load_balancer(std::uint64_t seed) {
    balancer_.emplace(seed);
    routes_.resize(clients_.size());
  }
  /// Returns the number of replies that clients of the load balancer have received through a follower.
  [[nodiscard]] std::uint64_t forwarded_replies() const { return forwarded_replies_; }

  void act() {
    each([](SimulatedClient& client, FakeNetwork& network) { client.act(network); });
    for (RegisterReader& reader : readers_) reader.act();
  }
  void finish() {
    each([](SimulatedClient& client, FakeNetwork& network) { client.finish(network); });
  }
  /// Makes the member's clients read the replies already sent, then disconnect. Call before killing the member.
  void on_member_crash(std::uint32_t member) {
    for (RegisterReader& reader : readers_) reader.on_member_crash(member);
    for (std::size_t i = 0; i != routes_.size(); ++i) {
      if (routes_[i].member != member) continue;
      clients_[i]->read(members_.at(member).network(clients_[i]->account()));
      clients_[i]->node_lost();
    }
    if (at_ != member) return;
    for (const auto& client : clients_) {
      client->read(members_.at(member).network(client->account()));
      client->node_lost();
    }
    at_.reset();
  }
  void kill(std::uint32_t member, SimulatedMembers::Crash how = SimulatedMembers::Crash::power_cut) {
    on_member_crash(member);
    members_.kill(member, how);
  }

  /// Runs the cluster under load until `holds` is true. Returns false on timeout or invariant violation.
  bool run_until(const std::function<bool()>& holds, std::int64_t at_most_ns = default_timeout_ns) {
    const auto act_and_test = [&] {
      act();
      return holds();
    };
    return members_.wait(act_and_test, at_most_ns);
  }
  /// Runs the cluster until the clients have received more than `count` further replies.
  bool await_replies(std::uint64_t count, std::int64_t at_most_ns = default_timeout_ns) {
    return run_until([this, target = replied() + count] { return replied() > target; }, at_most_ns);
  }
  void run_for(std::int64_t duration_ns) {
    run_until([] { return false; }, duration_ns);
  }

  [[nodiscard]] bool all_replied() const {
    return std::ranges::all_of(clients_, [](const auto& client) { return client->all_replied(); });
  }
  [[nodiscard]] std::uint64_t replied() const {
    std::uint64_t sum = 0;
    for (const auto& client : clients_) sum += client->replied();
    return sum;
  }
  [[nodiscard]] std::uint64_t queries_served() const {
    std::uint64_t sum = 0;
    for (const RegisterReader& reader : readers_) sum += reader.replied();
    return sum;
  }
  [[nodiscard]] const std::vector<SimulatedClient*>& depositors() const { return depositors_; }
  /// Returns a violation seen by a client, or an empty string.
  [[nodiscard]] std::string violation() const {
    for (const auto& client : clients_)
      if (!client->violation().empty()) return fmt::format("client {}: {}", client->account(), client->violation());
    return {};
  }
  [[nodiscard]] std::string register_fault() const {
    RegisterHistory history;
    for (const RegisterClient* user : register_users_) user->report(history);
    for (const RegisterReader& reader : readers_) reader.report(history);
    return history.fault();
  }

 private:
  static constexpr std::int64_t default_timeout_ns = 20'000'000'000;

  /// A client's connection through the load balancer.
  struct Route {
    std::uint32_t member = 0;
    std::int64_t timeout_ns = 0;
  };

  template <class Use>
  void each_through_balancer(Use use) {
    constexpr std::int64_t patience_ns = 8'000'000'000;
    const std::int64_t now_ns = members_.clock().steady_ns();
    for (std::size_t i = 0; i != clients_.size(); ++i) {
      SimulatedClient& client = *clients_[i];
      Route& route = routes_[i];
      if (!client.is_connected())
        route = {static_cast<std::uint32_t>((*balancer_)() % members_.size()), now_ns + patience_ns};
      if (!members_.is_up(route.member)) {
        client.node_lost();
        continue;
      }

      FakeNetwork& network = members_.at(route.member).network(client.account());
      const std::uint64_t replied_before = client.replied();
      use(client, network);
      if (members_.leader() != route.member) forwarded_replies_ += client.replied() - replied_before;
      // The simulated network can lose one end of a connection without a reset.
      if (client.is_connected() && now_ns >= route.timeout_ns) client.disconnect(network);
    }
  }

  template <class Use>
  void each(Use use) {
    if (balancer_) return each_through_balancer(use);
    const auto leader = members_.leader();
    if (leader && leader != at_) {
      for (const auto& client : clients_) client->node_lost();
      at_ = leader;
    }
    if (at_ && members_.is_up(*at_))
      for (const auto& client : clients_) use(*client, members_.at(*at_).network(client->account()));
  }

  SimulatedMembers& members_;
  std::vector<std::unique_ptr<SimulatedClient>> clients_;
  std::vector<SimulatedClient*> depositors_;
  std::vector<RegisterClient*> register_users_;
  std::deque<RegisterReader> readers_;
  std::optional<std::uint32_t> at_;
  std::optional<std::mt19937_64> balancer_;
  std::vector<Route> routes_;
  std::uint64_t forwarded_replies_ = 0;
};

/// Queries an account's balance at `member`. Returns 0 for an unknown account or an error, and nullopt on timeout.
inline std::optional<std::int64_t> balance_at(SimulatedMembers& members, std::uint32_t member, std::uint64_t account,
                                              std::uint8_t flags = wire::flag_stale) {
  FakeNetwork& network = members.at(member).network(account);
  const auto connection = network.connect();
  client::Session session;
  session.on_connected();
  MessageBuilder builder(1024);
  session.send({.kind = wire::FrameKind::query,
                .flags = flags,
                .message_type = message_id<bank::GetBalance>,
                .actor_type = name_id(bank::Branch::name),
                .key = account % bank::branches},
               builder.encode<bank::GetBalance>(account));
  std::optional<std::int64_t> balance;
  const bool replied = members.wait([&] {
    write_all(session, network, connection);
    read_all(session, network, connection, {}, [&](const client::Response& response) {
      balance = response.message_type == message_id<bank::Balance> ? amount_of(response) : 0;
    });
    return balance || session.error().code != wire::WireError{};
  });
  if (session.is_connected()) network.client_closes(connection);
  if (!replied) return std::nullopt;
  return balance.value_or(0);
}

}  // namespace lockstep::testing
