// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The client workload of a simulated cluster. Deposit and register clients follow the leader. Register readers query
/// any member. Not thread-safe.

#include <algorithm>
#include <cstring>
#include <deque>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "tests/simulation/register_client.hpp"
#include "tests/simulation/register_reader.hpp"
#include "tools/sim/simulated_members.hpp"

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

  void act() {
    each([](SimulatedClient& client, FakeNetwork& network) { client.act(network); });
    for (RegisterReader& reader : readers_) reader.act();
  }
  void finish() {
    each([](SimulatedClient& client, FakeNetwork& network) { client.finish(network); });
  }
  /// Reads replies that the member already sent, then disconnects. Call before killing it.
  void on_member_crash(std::uint32_t member) {
    for (RegisterReader& reader : readers_) reader.on_member_crash(member);
    if (at_ != member) return;
    for (const auto& client : clients_) client->read(members_.at(member).network()), client->node_lost();
    at_.reset();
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
  template <class Use>
  void each(Use use) {
    const auto leader = members_.leader();
    if (leader && leader != at_) {
      for (const auto& client : clients_) client->node_lost();
      at_ = leader;
    }
    if (at_ && members_.is_up(*at_))
      for (const auto& client : clients_) use(*client, members_.at(*at_).network());
  }

  SimulatedMembers& members_;
  std::vector<std::unique_ptr<SimulatedClient>> clients_;
  std::vector<SimulatedClient*> depositors_;
  std::vector<RegisterClient*> register_users_;
  std::deque<RegisterReader> readers_;
  std::optional<std::uint32_t> at_;
};

/// Reads an account's balance from `member` with a stale query.
inline std::optional<std::int64_t> balance_at(SimulatedMembers& members, std::uint32_t member, std::uint64_t account) {
  FakeNetwork& network = members.at(member).network();
  const auto connection = network.connect();
  wire::FrameHeader header;
  const auto send = [&](std::span<const std::byte> payload) {
    header.length = static_cast<std::uint32_t>(payload.size());
    std::string bytes(reinterpret_cast<const char*>(&header), sizeof header);
    network.client_sends(connection, bytes.append(reinterpret_cast<const char*>(payload.data()), payload.size()));
  };
  wire::Hello hello;
  hello.capabilities = wire::capability_queries;
  header.kind = wire::FrameKind::hello;
  send(std::as_bytes(std::span(&hello, 1)));
  MessageBuilder builder(1024);
  header.kind = wire::FrameKind::query;
  header.flags = wire::flag_stale;
  header.request = 1;
  header.message_type = message_id<bank::GetBalance>;
  header.actor_type = name_id(bank::Branch::name);
  header.key = account % bank::branches;
  send(builder.encode<bank::GetBalance>(account));
  std::string read;
  const std::size_t reply_at = sizeof header + sizeof(wire::HelloOk);
  const bool replied = members.wait([&] {
    read += network.client_reads(connection);
    return read.size() > reply_at + sizeof header;
  });
  network.client_closes(connection);
  if (!replied) return std::nullopt;
  std::memcpy(&header, read.data() + reply_at, sizeof header);
  if (header.message_type != message_id<bank::Balance>) return 0;  // The account does not exist.
  alignas(16) std::byte aligned[256];
  std::memcpy(aligned, read.data() + reply_at + sizeof header, header.length);
  return decode<bank::Balance>(aligned).amount();
}

}  // namespace lockstep::testing
