// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Test actors whose requests choose the size and the delay of the reply, and a builder of journals for them.

#include <cstdint>
#include <string>

#include "lockstep/actor.hpp"
#include "lockstep/application.hpp"
#include "lockstep/detail/encode.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/core/placement.hpp"
#include "test_kit/memory_journal.hpp"
#include "test_messages_generated.h"

namespace lockstep::testing {

/// Handles Pass{hops, reply bytes, label}. Logs the label, and replies unless the size is 0. This actor sends no
/// messages, so its executors do not wait for each other after a batch.
struct Replier {
  static constexpr auto name = "replier";
  using Accepts = lockstep::Accepts<Pass>;

  std::uint64_t handled = 0;

  void on(const Pass& m, Context& cx) {
    cx.log("label {}", m.b());
    if (m.a() != 0) cx.reply<Do>(0U, ++handled, m.b(), std::string(m.a(), 'x'));
  }
};

/// Like Replier, but first forwards the request through a chain of `hops` actors.
struct Forwarder {
  static constexpr auto name = "forwarder";
  using Accepts = lockstep::Accepts<Pass>;
  using Sends = lockstep::Sends<Pass>;

  std::uint64_t handled = 0;

  void on(const Pass& m, Context& cx) {
    if (cx.sender().type == 0) cx.log("label {}", m.b());
    if (m.hops() != 0) return cx.send<Pass>(ref<Forwarder>(cx.random_below(32)), m.hops() - 1, m.a(), m.b());
    if (m.a() != 0) cx.reply<Do>(0U, ++handled, m.b(), std::string(m.a(), 'x'));
  }
};

template <class A>
class ReplierJournal {
 public:
  static constexpr RouteId default_route = route_id(1, 0, 1);

  struct Request {
    Requester requester = Requester::of_key(0);
    std::uint64_t request = 0;
    std::uint32_t ack_distance = 0;
    std::uint64_t actor = 0;
    std::uint64_t reply_bytes = 0;
    std::uint32_t hops = 0;
    std::uint64_t label = 0;
    Principal principal = 1;
    RouteId route = default_route;  ///< Used only with an idempotency key.
  };

  explicit ReplierJournal(const Limits& limits) : journal_(Genesis(limits, application<A>().digest()), 0, 0) {}

  [[nodiscard]] const MemoryJournal& journal() const { return journal_; }
  /// Returns the key of an actor in `shard`.
  [[nodiscard]] std::uint64_t actor_in(std::uint32_t shard) const {
    std::uint64_t key = 0;
    while (shard_of(ref<A>(key).address(), journal_.genesis().shards) != shard) ++key;
    return key;
  }

  std::uint64_t open_session(RouteId route = default_route, std::uint64_t resume = 0) {
    return journal_.add_session_open(1, route, now_ns_, resume);
  }
  std::uint64_t open_session_of(Principal principal, RouteId route = default_route, std::uint64_t resume = 0) {
    return journal_.add_session_open(1, route, now_ns_, resume, principal);
  }
  void close_session(std::uint64_t session) { journal_.add_session_close(session, RouteId::none, now_ns_); }
  void add(const Request& each) {
    journal_.add({.target = ref<A>(each.actor).address(),
                  .message_type = message_id<Pass>,
                  .requester = each.requester,
                  .request = each.request,
                  .ack_distance = each.ack_distance,
                  .prefix = {each.principal, each.requester.is_key() ? each.route : RouteId::none},
                  .user_reply_kib = user_reply_kib_},
                 builder_.encode<Pass>(each.hops, each.reply_bytes, each.label), now_ns_);
  }
  /// Applies to each further batch that begins with a request.
  void set_user_reply_kib(std::uint32_t kib) { user_reply_kib_ = kib; }
  void advance(std::int64_t by_ns) { now_ns_ += by_ns; }
  void seal() { journal_.seal(now_ns_); }

 private:
  MemoryJournal journal_;
  MessageBuilder builder_{256};
  std::int64_t now_ns_ = 0;
  std::uint32_t user_reply_kib_ = 0;
};

}  // namespace lockstep::testing
