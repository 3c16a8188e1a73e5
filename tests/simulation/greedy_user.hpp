// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The principal of the combined simulation that takes all connections, sessions, stored replies and live queries of
/// group 0 that it can get, and the oracle that other principals are served nevertheless.

#include "tests/simulation/watcher.hpp"

namespace lockstep::linked_groups {

constexpr std::uint64_t first_watch = 10'000;
constexpr std::uint64_t watches_per_connection = 6;

inline std::string watch_frames() {
  const wire::Watch start{.position = {}, .credit_bytes = 1};
  const std::string payload = std::string(text_in(object_bytes(start))) + payload_of<regions::GetBalance>(0U);
  std::string bytes;
  for (std::uint64_t i = 0; i != watches_per_connection; ++i)
    bytes += frame({.kind = wire::FrameKind::watch,
                    .request = first_watch + i,
                    .message_type = message_id<regions::GetBalance>,
                    .actor_type = name_id(Office::name)},
                   payload);
  return bytes;
}

/// Sends one request at a time, and keeps a few live queries. A fault may delay it, but no node may ever answer it with
/// `overload`, or drop its connection. A connection has no principal before its hello, and may be dropped until then.
class ModestUser {
 public:
  ModestUser(LinkedGroups& linked, const std::string& token)
      : linked_(linked),
        members_(linked.groups[0]),
        token_(token),
        client_(members_, token, linked.below(UINT64_MAX)),
        watching_(members_) {}

  /// Without faults, each request must succeed.
  void step(bool has_faults) {
    if (client_.in_flight() == 0 && linked_.below(has_faults ? 100 : 200) == 0) send_transfer();
    follow_session();
    while (const auto done = client_.next_completion()) take(done->result, has_faults);
    follow_watches();
    const bool moves = has_faults && linked_.below(1500) == 0;
    if (moves) client_.reset_connection();
    // A live query still counts after its connection has closed, until it has a result and its interval has ended.
    const bool has_rested = has_all_results() && linked_.now() > watched_at_ + 100ms;
    if ((moves && has_rested) || (!watching_.is_open() && linked_.below(100) == 0)) watch();
  }

  [[nodiscard]] bool has_all_results() const { return served_.size() == watches_per_connection; }
  void stop_watching() { watching_.close(); }

  std::uint64_t replies = 0;
  bool has_lost_session = false;

 private:
  void send_transfer() {
    const std::uint64_t office = replies % offices;
    REQUIRE(client_.send(wire::FrameKind::request, ref<Office>(office).address(), message_id<regions::Transfer>,
                         linked_.new_transfer(0, office, "note")));
  }

  void follow_session() {
    const client::Session& session = client_.session();
    const std::uint64_t id = session.id();
    const bool was_established = session.is_established();
    client_.step();
    has_lost_session |= id != 0 && id != session.id();
    const std::optional<ClientError> rejection = client_.take_rejection();
    if (rejection && rejection->code == wire::WireError::overload && session.is_connected())
      violate("a request was turned away: " + rejection->message);
    if (session.is_connected()) return;
    const ClientError& error = session.error();
    if (was_established && error.message.contains("the node closed the connection"))
      violate("the connection of a session was evicted");
    if (error.code == wire::WireError::overload && !error.message.contains("has not joined"))
      violate("a hello failed: " + error.message);
  }

  void take(const ClientResult<Reply>& result, bool has_faults) {
    if (result) {
      ++replies;
      linked_.results[0].told.note_reply(result->as<regions::Credited>()->balance());
      return;
    }
    const ClientError& error = result.error();
    if (!has_faults || error.kind == ClientError::Kind::reply_lost) violate("a request failed: " + error.message);
  }

  void watch() {
    const auto leader = members_.leader();
    if (!leader) return;
    served_.clear();
    watched_at_ = linked_.now();
    is_admitted_ = false;
    watching_.open(*leader, linked_.below(6));
    watching_.send(hello_with(token_, wire::capability_rate_limits) + watch_frames());
  }

  void follow_watches() {
    if (watching_.was_dropped() && is_admitted_) violate("the connection of a live query was evicted");
    for (const ReadFrame& received : watching_.read()) {
      is_admitted_ |= received.header.kind == wire::FrameKind::hello_ok;
      if (received.header.kind == wire::FrameKind::stream_item) served_.insert(received.header.request);
      if (received.header.kind == wire::FrameKind::error && received.error().code == wire::WireError::overload)
        violate("a live query was rejected");
      if (is_error_or_goodbye(received)) watching_.close();
    }
  }

  void violate(const std::string& text) {
    members_.oracle().report_violation(invariant::fair_shares,
                                       (token_ == modest_token ? "modest service: " : "modest user: ") + text);
  }

  LinkedGroups& linked_;
  SimulatedMembers& members_;
  std::string token_;
  GroupClient client_;
  RawConnection watching_;
  client::Instant watched_at_;
  bool is_admitted_ = false;
  std::set<std::uint64_t> served_;  // The live queries that have a result.
};

class GreedyUser {
 public:
  /// Without signed tokens, the greedy principal is one of the credentials file.
  GreedyUser(LinkedGroups& linked, Totals& totals)
      : linked_(linked), members_(linked.groups[0]), totals_(totals), sessions_(100, Session{RawConnection(members_)}) {
    if (!linked.setup().has_signed_tokens) return;
    const double expiry_s = static_cast<double>(members_.clock().real_ns()) / 1e9 + 1e8;
    token_ = token_issuer().sign(TokenIssuer::claims("mallory", expiry_s));
    other_tokens_.push_back(token_issuer().sign(TokenIssuer::claims("bob", expiry_s)));
  }

  void step() {
    if (has_faults_ && !linked_.has_load) return;
    for (ModestUser& other : others_) other.step(has_faults_);
    const auto leader = is_filling_ || linked_.below(8) == 0 ? members_.leader() : std::nullopt;
    if (!leader) return;
    Session& session = sessions_[linked_.below(sessions_.size())];
    if (session.connection.was_dropped()) note_limit("evicted_connections");
    for (const ReadFrame& received : session.connection.read()) {
      if (received.header.kind != wire::FrameKind::error || received.header.request == 0) continue;
      if (received.error().code == wire::WireError::rate_limited) note_limit("denied_for_rate");
      if (received.error().code == wire::WireError::overload)
        note_limit(received.header.request >= first_watch ? "denied_watches" : "denied_requests");
    }
    if (!session.connection.is_open()) return open(session, *leader);
    for (int i = 0; i != 20 && session.requests != max_unacknowledged; ++i) send_unacknowledged(session);
  }

  /// Reaches each limit while there are no faults. One client of each other principal connects before that, and one
  /// afterwards. All must be served, and the first ones then stay for the faults.
  void take_everything() {
    has_faults_ = false;
    add_and_serve_others();
    reach_limits();
    add_and_serve_others();
    check_sessions();
    keep_others(other_tokens_.size());
    has_faults_ = true;
  }

  /// Call once the faults have stopped. A jump of the cluster's time may have ended any session.
  void check(bool has_true_clocks) {
    if (has_true_clocks && !linked_.may_have_undone(0)) check_sessions();
    for (const ModestUser& other : others_) totals_["modest_replies"] += static_cast<std::int64_t>(other.replies);
    keep_others(0);
    take_everything();
    keep_others(0);
    for (Session& session : sessions_) session.connection.close();
    linked_.run_for(100ms);
  }

 private:
  static constexpr std::uint16_t max_unacknowledged = 1000;

  struct Session {
    RawConnection connection;
    std::uint16_t requests = 0;
  };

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

  void note_limit(const std::string& name) {
    unreached_.erase(name);
    ++totals_[has_faults_ ? name + "_under_faults" : name];
  }

  void reach_limits() {
    unreached_ = {"evicted_connections", "evicted_sessions", "denied_requests", "denied_watches"};
    // The other limits would take many seconds at this rate.
    if (linked_.setup().rate_limit != 0) unreached_ = {"evicted_connections", "denied_for_rate"};
    const auto evictions = [&] { return linked_.leader_metric(0, "lockstep_sessions_evicted_total"); };
    const std::int64_t evictions_before = evictions();
    is_filling_ = true;
    for (int round = 0; round != 100 && !unreached_.empty(); ++round) {
      linked_.run_for(20ms);
      if (evictions() > evictions_before) note_limit("evicted_sessions");
    }
    is_filling_ = false;
    if (!unreached_.empty()) violate("the greedy principal has caused no " + *unreached_.begin());
  }

  void add_and_serve_others() {
    for (const std::string& token : other_tokens_) others_.emplace_back(linked_, token);
    for (ModestUser& other : others_) other.replies = 0;
    const auto is_served = [](const ModestUser& other) { return other.replies >= offices && other.has_all_results(); };
    if (!linked_.run_until([&] { return std::ranges::all_of(others_, is_served); }, 2s))
      violate("a request or a live query was not served");
  }

  void keep_others(std::size_t count) {
    for (; others_.size() != count; others_.pop_back()) others_.back().stop_watching();
  }

  void check_sessions() {
    if (std::ranges::any_of(others_, &ModestUser::has_lost_session)) violate("a session was evicted");
  }

  void violate(std::string text) { members_.oracle().report_violation(invariant::fair_shares, std::move(text)); }

  LinkedGroups& linked_;
  SimulatedMembers& members_;
  Totals& totals_;
  std::vector<Session> sessions_;
  std::string token_ = greedy_token;
  std::vector<std::string> other_tokens_{modest_token};
  std::deque<ModestUser> others_;
  std::set<std::string> unreached_;
  bool has_faults_ = false;
  bool is_filling_ = false;
};

}  // namespace lockstep::linked_groups
