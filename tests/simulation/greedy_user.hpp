// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The principal of the combined simulation that takes all connections, sessions, stored replies and live queries of
/// group 0 that it can get, and the oracle that other principals are served nevertheless.

#include "tests/simulation/watcher.hpp"

namespace lockstep::linked_groups {

class GreedyUser {
 public:
  /// Without signed tokens, the greedy principal is one of the credentials file.
  GreedyUser(LinkedGroups& linked, bool has_signed_tokens)
      : linked_(linked), members_(linked.groups[0]), sessions_(100, Session{RawConnection(members_)}) {
    if (!has_signed_tokens) return;
    const double expiry_s = static_cast<double>(members_.clock().real_ns()) / 1e9 + 1e8;
    token_ = token_issuer().sign(TokenIssuer::claims("mallory", expiry_s));
    other_tokens_.push_back(token_issuer().sign(TokenIssuer::claims("bob", expiry_s)));
  }

  void step() {
    if (!is_checking_ && (!linked_.has_load || linked_.below(40) != 0)) return;
    const auto leader = members_.leader();
    if (!leader) return;
    Session& session = sessions_[linked_.below(sessions_.size())];
    for (const ReadFrame& received : session.connection.read()) {
      if (received.header.kind != wire::FrameKind::error || received.error().code != wire::WireError::overload)
        continue;
      if (received.header.request == 0) continue;
      ++(received.header.request >= first_watch ? denied_watches_ : denied_requests_);
    }
    if (!session.connection.is_open()) return open(session, *leader);
    for (int i = 0; i != 20 && session.requests != max_unacknowledged; ++i) send_unacknowledged(session);
  }

  /// Call once the faults have stopped. One client of each other principal connects before the limits are reached, and
  /// one afterwards.
  void check(Totals& totals) {
    std::deque<GroupClient> clients;
    is_checking_ = true;
    for (const int steps : {0, 1200}) {
      for (int i = 0; i != steps; ++i) linked_.step();
      for (const std::string& token : other_tokens_) clients.emplace_back(members_, token, linked_.below(UINT64_MAX));
      for (GroupClient& client : clients) check_requests(client);
    }
    for (const std::string& token : other_tokens_) check_watches(token);
    is_checking_ = false;
    totals["denied_requests"] += denied_requests_;
    totals["denied_watches"] += denied_watches_;
    totals["evicted_connections"] += leader_metric("lockstep_connections_rejected_total");
    totals["evicted_sessions"] += leader_metric("lockstep_sessions_evicted_total");
    for (Session& session : sessions_) session.connection.close();
    linked_.run_for(100ms);
  }

 private:
  static constexpr std::uint16_t max_unacknowledged = 1000;
  static constexpr std::uint64_t first_watch = 10'000;
  static constexpr std::uint64_t watches = 6;  // Of each connection.

  struct Session {
    RawConnection connection;
    std::uint16_t requests = 0;
  };

  static std::string watch_frames() {
    const wire::Watch start{.position = {}, .credit_bytes = 1};
    const std::string payload = std::string(text_in(object_bytes(start))) + payload_of<regions::GetBalance>(0U);
    std::string bytes;
    for (std::uint64_t i = 0; i != watches; ++i)
      bytes += frame({.kind = wire::FrameKind::watch,
                      .request = first_watch + i,
                      .message_type = message_id<regions::GetBalance>,
                      .actor_type = name_id(Office::name)},
                     payload);
    return bytes;
  }

  /// Abandons the previous session, which keeps its replies until the leader evicts it.
  void open(Session& session, std::uint32_t member) {
    session.requests = 0;
    session.connection.open(member, linked_.below(6));
    session.connection.send(hello_with(token_, wire::capability_sessions | wire::capability_rate_limits) +
                            watch_frames());
  }

  void send_unacknowledged(Session& session) {
    const std::uint64_t office = linked_.below(offices);
    session.connection.send(frame({.kind = wire::FrameKind::request,
                                   .ack_distance = session.requests,
                                   .request = session.requests + 1U,
                                   .message_type = message_id<regions::Transfer>,
                                   .actor_type = name_id(Office::name),
                                   .key = office},
                                  text_in(linked_.new_transfer(0, office, "note"))));
    ++session.requests;
  }

  void check_requests(GroupClient& client) {
    const std::uint64_t session = client.session().id();
    for (std::uint64_t office = 0; office != offices && linked_.violation().empty(); ++office) {
      const auto reply = linked_.ask(client, wire::FrameKind::request, ref<Office>(office).address(),
                                     message_id<regions::Transfer>, linked_.new_transfer(0, office, "note"));
      if (!reply) return violate("a request failed: " + reply.error().message);
    }
    if (session != 0 && session != client.session().id()) violate("a session was evicted");
  }

  void check_watches(const std::string& token) {
    RawConnection connection(members_);
    connection.open(members_.leader().value_or(0), 0);
    connection.send(hello_with(token, 0) + watch_frames());
    std::set<std::uint64_t> served;
    const auto are_served = [&] {
      for (const ReadFrame& received : connection.read())
        if (received.header.kind == wire::FrameKind::stream_item) served.insert(received.header.request);
      return served.size() == watches;
    };
    if (!linked_.run_until(are_served, 1s))
      violate(fmt::format("{} of {} watches were served", served.size(), watches));
    connection.close();
  }

  [[nodiscard]] std::int64_t leader_metric(const std::string& name) {
    const std::string text = members_.at(members_.leader().value_or(0)).node().admin_handlers().metrics();
    const std::size_t at = text.find("\n" + name + " ");
    REQUIRE(at != std::string::npos);
    return std::stoll(text.substr(at + name.size() + 2));
  }

  void violate(std::string text) { members_.oracle().report_violation(invariant::fair_shares, std::move(text)); }

  LinkedGroups& linked_;
  SimulatedMembers& members_;
  std::vector<Session> sessions_;
  std::string token_ = greedy_token;
  std::vector<std::string> other_tokens_{modest_token};
  bool is_checking_ = false;
  std::int64_t denied_requests_ = 0;
  std::int64_t denied_watches_ = 0;
};

}  // namespace lockstep::linked_groups
