// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Blocking client for the native protocol (lockstep/wire.hpp). Not thread-safe: create one per thread. For an event
/// loop, use AsyncClient (lockstep/async_client.hpp).
///
///     auto client = lockstep::Client::connect({.port = 7070});
///     auto reply = client->request<Deposit>(lockstep::ref<Bank>(7), account, amount);
///     if (reply && reply->as<Balance>()) use(reply->as<Balance>()->amount());
///
/// To pipeline requests, call send() and pass the returned numbers to collect(). Replies may arrive in any order.
///
/// Requests execute exactly once. After a disconnect, restart or failover, the client resumes its session and resends
/// pending requests. The node returns the cached reply for duplicates. If collect() times out, the request stays in
/// flight: collect() it later or abandon() it.
///
/// A session expires after HelloOk::session_expiry_ms without requests. Pending requests then fail as `unknown`. An
/// idle session is replaced transparently, unless ClientOptions::session_timeout keeps it alive. Queries do not need a
/// session.
///
/// Queries are linearizable and are served by the leader. query_stale() reads possibly stale state from the connected
/// member and needs no quorum:
///
///     auto reply = client->query_stale<GetBalance>(lockstep::ref<Bank>(7), account);

#include <chrono>
#include <cstddef>
#include <cstdint>
#include <expected>
#include <span>
#include <string_view>
#include <unordered_map>
#include <utility>

#include "lockstep/async_client.hpp"
#include "lockstep/client_types.hpp"

namespace lockstep {

/// A blocking client for one node or cluster. It finds the leader, and resends pending requests after a reconnect
/// without executing them twice. Functions report failures in a ClientResult. Not thread-safe: create one per thread.
class Client {
 public:
  /// Connects and performs the handshake. Tries the nodes until ClientOptions::request_timeout, and then fails with
  /// `unreachable`. Fails at once if no retry can help, with `rejected` if the token is invalid.
  [[nodiscard]] static ClientResult<Client> connect(const ClientOptions& options);
  Client(Client&&) noexcept;
  Client& operator=(Client&&) noexcept;
  ~Client();

  /// Builds `M` from `fields`, sends it and waits for the reply. Abandons the request on timeout. If the actor handles
  /// `M` as a query, it reads committed state and is not journaled.
  template <Message M, class Actor, class Key, class... Args>
  [[nodiscard]] ClientResult<Reply> request(Ref<Actor, Key> to, const Args&... fields) {
    return collect_or_abandon(async_.send<M>(to, fields...));
  }
  template <Message M, class Actor, class Key>
  [[nodiscard]] ClientResult<Reply> request(Ref<Actor, Key> to, const Fields<M>& named) {
    return detail::with_arguments<M>(named, [&](const auto&... fields) { return request<M>(to, fields...); });
  }
  LOCKSTEP_EXPLAIN_NAMED_FIELDS(request);

  /// Queries the connected member's local state. A follower may lag, without bound if it is partitioned. On a
  /// standalone node this is equivalent to request().
  template <Message M, class Actor, class Key, class... Args>
  [[nodiscard]] ClientResult<Reply> query_stale(Ref<Actor, Key> to, const Args&... fields) {
    return collect_or_abandon(async_.query_stale<M>(to, fields...));
  }
  template <Message M, class Actor, class Key>
  [[nodiscard]] ClientResult<Reply> query_stale(Ref<Actor, Key> to, const Fields<M>& named) {
    return detail::with_arguments<M>(named, [&](const auto&... fields) { return query_stale<M>(to, fields...); });
  }
  LOCKSTEP_EXPLAIN_NAMED_FIELDS(query_stale);

  /// Queues `M` and returns its request number. It is sent by the next flush() or collect(), or when the buffer fills.
  template <Message M, class Actor, class Key, class... Args>
  [[nodiscard]] ClientResult<std::uint64_t> send(Ref<Actor, Key> to, const Args&... fields) {
    return wait_for_room(async_.send<M>(to, fields...));
  }
  template <Message M, class Actor, class Key>
  [[nodiscard]] ClientResult<std::uint64_t> send(Ref<Actor, Key> to, const Fields<M>& named) {
    return detail::with_arguments<M>(named, [&](const auto&... fields) { return send<M>(to, fields...); });
  }
  LOCKSTEP_EXPLAIN_NAMED_FIELDS(send);
  /// Queues an already encoded message. See wire::FrameHeader for `flags`.
  [[nodiscard]] ClientResult<std::uint64_t> send_encoded(wire::FrameKind kind, const Address& to,
                                                         std::uint32_t message_type, std::span<const std::byte> payload,
                                                         std::uint8_t flags = 0);

  /// Writes all queued requests to the socket.
  [[nodiscard]] ClientResult<void> flush();
  /// Waits for `duration`, and meanwhile sends the heartbeats that ClientOptions::session_timeout needs. With a zero
  /// duration, it only sends a heartbeat that is due. Fails with the code `no_session` as soon as session() is 0.
  /// It succeeds only before session_confirmed_until(). After that time it waits up to five seconds for the cluster,
  /// which may be electing a leader, and then fails with Kind::unknown.
  [[nodiscard]] ClientResult<void> keep_alive(std::chrono::milliseconds duration = {});
  /// Waits for the reply to `request`. Each reply can be collected once. Returns an error if the request was rejected
  /// or its handler failed. The call can be retried after a `timeout` or `closed` error.
  [[nodiscard]] ClientResult<Reply> collect(std::uint64_t request);
  /// Waits for the reply to any request. Sets `*failed` to the request's number if the request failed, otherwise to 0.
  [[nodiscard]] ClientResult<Reply> collect_any(std::uint64_t* failed = nullptr);

  /// Stops tracking `request`. It may still execute.
  void abandon(std::uint64_t request);

  /// Subscribes to an actor's event stream. Returns the subscription's number once a node has accepted the
  /// subscription. The subscription resumes by itself after a failure, without repeating or skipping events.
  template <class Actor, class Key>
  [[nodiscard]] ClientResult<std::uint64_t> subscribe(Ref<Actor, Key> actor, std::string_view stream,
                                                      const SubscriptionStart& start = StreamStart::end) {
    return subscribe(actor.address(), stream, start);
  }
  [[nodiscard]] ClientResult<std::uint64_t> subscribe(const Address& actor, std::string_view stream,
                                                      const SubscriptionStart& start = StreamStart::end);
  /// Subscribes to the results of a query; see AsyncClient::watch(). Returns the subscription's number once the query
  /// has run. next_item() returns its results, or its refusal as a `failed` item.
  template <Message M, class Actor, class Key, class... Args>
  [[nodiscard]] ClientResult<std::uint64_t> watch(Ref<Actor, Key> actor, const Args&... fields) {
    return wait_for_start(async_.watch<M>(actor, fields...));
  }
  template <Message M, class Actor, class Key>
  [[nodiscard]] ClientResult<std::uint64_t> watch(Ref<Actor, Key> actor, const Fields<M>& named) {
    return wait_for_start(async_.watch<M>(actor, named));
  }
  LOCKSTEP_EXPLAIN_NAMED_FIELDS(watch);
  [[nodiscard]] ClientResult<std::uint64_t> watch_encoded(const Address& actor, std::uint32_t message_type,
                                                          std::span<const std::byte> payload) {
    return wait_for_start(async_.watch_encoded(actor, message_type, payload));
  }
  /// Waits for the next item of any subscription. Fails with `timeout`, after which the call can be retried, or with
  /// `misuse` if there is no subscription.
  [[nodiscard]] ClientResult<SubscriptionItem> next_item(
      std::chrono::milliseconds timeout = std::chrono::milliseconds::max());
  /// Ends a subscription or a watch, and discards its unread items.
  void unsubscribe(std::uint64_t subscription);

  /// Returns the number of requests queued or sent but not yet collected.
  [[nodiscard]] std::size_t in_flight() const { return async_.in_flight() + arrived_.size(); }
  /// See AsyncClient::session().
  [[nodiscard]] std::uint64_t session() const { return async_.session(); }
  /// See AsyncClient::session_confirmed_until().
  [[nodiscard]] std::chrono::steady_clock::time_point session_confirmed_until() const {
    return async_.session_confirmed_until();
  }
  /// Returns the node's handshake reply, which includes its limits.
  [[nodiscard]] const wire::HelloOk& node() const { return async_.node(); }

 private:
  Client(AsyncClient async, std::chrono::milliseconds request_timeout)
      : async_(std::move(async)), request_timeout_(request_timeout) {}

  template <class Condition>
  [[nodiscard]] bool run_until(std::chrono::milliseconds timeout, const Condition& is_done);
  [[nodiscard]] ClientResult<std::uint64_t> wait_for_room(ClientResult<std::uint64_t> queued);
  [[nodiscard]] ClientResult<std::uint64_t> wait_for_start(ClientResult<std::uint64_t> subscription);
  [[nodiscard]] ClientResult<Reply> collect_or_abandon(const ClientResult<std::uint64_t>& queued);
  [[nodiscard]] std::unexpected<ClientError> give_up(std::uint64_t request);
  [[nodiscard]] std::unexpected<ClientError> timed_out() const;

  AsyncClient async_;
  std::chrono::milliseconds request_timeout_;
  std::unordered_map<std::uint64_t, ClientResult<Reply>> arrived_;
};

}  // namespace lockstep
