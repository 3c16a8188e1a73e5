// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The client of the combined simulation whose signed tokens keep expiring, and its oracle. LinkedGroups checks that
/// each of its transfers has run once, and that each reply is in the history.

#include "tests/simulation/linked_groups.hpp"

namespace lockstep::linked_groups {

class TokenClient {
 public:
  /// `has_true_clocks` means that cluster time equals the time of the simulation.
  TokenClient(LinkedGroups& linked, std::size_t group, bool uses_websocket, bool has_true_clocks)
      : linked_(linked),
        group_(group),
        members_(linked.groups[group]),
        has_true_clocks_(has_true_clocks),
        client_(members_, "", linked.below(UINT64_MAX), uses_websocket) {
    renew();
  }

  void step() {
    if (!linked_.has_load && client_.in_flight() == 0) return;
    if (client_.session().needs_token() && linked_.below(10) == 0) renew();
    if (linked_.has_load && client_.in_flight() < 10 && linked_.below(8) == 0) send_transfer();
    client_.step();
    while (const auto done = client_.next_completion()) take(*done);
  }

  /// Call once the group is quiet.
  void check(Totals& totals) {
    totals["resumed_with_new_token"] += resumed_;
    if (has_changed_session_ && has_true_clocks_ && !linked_.may_have_undone(group_))
      violate("a new token did not resume the session");
  }

 private:
  /// The client keeps a token until a node rejects it, so it also sends requests and hellos after the expiry.
  void renew() {
    expiry_ns_ = members_.clock().real_ns() + static_cast<std::int64_t>(10 + linked_.below(300)) * 1'000'000;
    // A double rounds a Unix time by less than this.
    constexpr double rounding_s = 1e-6;
    const double expiry_s = static_cast<double>(expiry_ns_) / 1e9 - rounding_s;
    client_.set_token(token_issuer().sign(TokenIssuer::claims("alice", expiry_s)));
    has_new_token_ = true;
  }

  void send_transfer() {
    const std::uint64_t office = linked_.below(offices);
    const auto request = client_.send(wire::FrameKind::request, ref<Office>(office).address(),
                                      message_id<regions::Transfer>, linked_.new_transfer(group_, office, "note"));
    sent_at_ns_[request.value()] = members_.clock().real_ns();
  }

  void take(const AsyncClient::Completion& done) {
    const std::int64_t sent_at_ns = sent_at_ns_.extract(done.request).mapped();
    if (!done.result) {
      const wire::WireError code = done.result.error().code;
      if (code == wire::WireError::token_expired || code == wire::WireError::unauthenticated)
        violate("a request failed: " + done.result.error().message);
      return;
    }
    linked_.results[group_].told.note_reply(done.result->as<regions::Credited>()->balance());
    if (has_true_clocks_ && sent_at_ns >= expiry_ns_) violate("a request was served after its token had expired");
    const std::uint64_t session = client_.session().id();
    if (session == 0) return;  // The session has ended since the reply.
    const std::uint64_t previous = std::exchange(session_, session);
    has_changed_session_ |= previous != 0 && previous != session;
    if (std::exchange(has_new_token_, false) && previous == session) ++resumed_;
  }

  void violate(std::string text) { members_.oracle().report_violation(invariant::tokens_expire, std::move(text)); }

  LinkedGroups& linked_;
  std::size_t group_;
  SimulatedMembers& members_;
  bool has_true_clocks_;
  GroupClient client_;
  std::int64_t expiry_ns_ = 0;
  std::map<std::uint64_t, std::int64_t> sent_at_ns_;  // By request.
  std::uint64_t session_ = 0;                         // Of the latest reply.
  bool has_new_token_ = false;
  bool has_changed_session_ = false;
  std::int64_t resumed_ = 0;
};

}  // namespace lockstep::linked_groups
