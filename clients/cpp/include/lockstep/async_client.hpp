// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Non-blocking client for an event loop. No function waits for the network, the name service or a TLS handshake.
/// Requests have the guarantees that lockstep/client.hpp describes. Not thread-safe. After fork(), the child must
/// create its own client. The inherited one fails with ClientError::Kind::misuse, and does not disturb the parent's.
///
///     auto client = lockstep::AsyncClient::create({.port = 7070}).value();
///     auto number = client.send<Deposit>(lockstep::ref<Bank>(7), account, amount);
///     for (;;) {
///       pollfd entry{client.descriptor(), POLLIN, 0};
///       poll(&entry, 1, client.timeout_ms());
///       client.process();
///       while (auto done = client.next_completion()) use(done->request, done->result);
///       while (auto item = client.next_item()) use(*item);
///     }

#include <cstddef>
#include <cstdint>
#include <expected>
#include <memory>
#include <optional>
#include <span>
#include <string_view>

#include "lockstep/address.hpp"
#include "lockstep/client_types.hpp"
#include "lockstep/detail/encode.hpp"
#include "lockstep/query.hpp"
#include "lockstep/receives.hpp"

namespace lockstep {

namespace client {
class Core;
class RequestChannel;
class Subscriber;
}  // namespace client

/// A client that never waits for the network. Wait on descriptor() for at most timeout_ms(), as with poll(2). Then call
/// process(), and take the results from next_completion() and next_item(). Not thread-safe.
class AsyncClient {
 public:
  /// The final outcome of one request or query.
  struct Completion {
    std::uint64_t request = 0;  ///< The result of send().
    ClientResult<Reply> result;
  };

  /// Creates a client and loads the TLS files named in `options.security`. The client connects later, in process().
  /// Requests can be queued before it has connected.
  [[nodiscard]] static ClientResult<AsyncClient> create(const ClientOptions& options);
  AsyncClient(AsyncClient&&) noexcept;
  AsyncClient& operator=(AsyncClient&&) noexcept;
  /// Asks the node to close the session. Requests in flight may still execute.
  ~AsyncClient();

  /// Returns the descriptor to watch for reading. It stays the same across reconnects. Do not read or close it.
  [[nodiscard]] int descriptor() const;
  /// Returns how long the event loop may wait before it calls process(), or -1 for no limit. Every non-const function
  /// can change the result, so call it before each wait.
  [[nodiscard]] int timeout_ms() const;
  /// Connects, writes, reads and handles timeouts. It may be called at any time, and reads a bounded amount of data.
  void process();

  /// Builds `M` from `fields`, queues it and returns its request number. The queue has no limit; see in_flight().
  ///
  /// next_completion() returns exactly one result per request. If ClientOptions::request_timeout expires, that result
  /// is the error `unreachable` if the request was never sent, and `timeout` otherwise.
  template <Message M, class Actor, class Key, class... Args>
  [[nodiscard]] ClientResult<std::uint64_t> send(Ref<Actor, Key> to, const Args&... fields) {
    return queue<M>(std::uint8_t{0}, to, fields...);
  }
  template <Message M, class Actor, class Key>
  [[nodiscard]] ClientResult<std::uint64_t> send(Ref<Actor, Key> to, const Fields<M>& named) {
    return detail::with_arguments<M>(named, [&](const auto&... fields) { return send<M>(to, fields...); });
  }
  LOCKSTEP_EXPLAIN_NAMED_FIELDS(send);
  /// Queues a query of the connected member's local state. A follower may lag, without bound if it is partitioned.
  template <Message M, class Actor, class Key, class... Args>
  [[nodiscard]] ClientResult<std::uint64_t> query_stale(Ref<Actor, Key> to, const Args&... fields) {
    static_assert(is_query<M, Actor>, "lockstep: query_stale() requires a message that the actor handles as a query");
    return queue<M>(wire::flag_stale, to, fields...);
  }
  template <Message M, class Actor, class Key>
  [[nodiscard]] ClientResult<std::uint64_t> query_stale(Ref<Actor, Key> to, const Fields<M>& named) {
    return detail::with_arguments<M>(named, [&](const auto&... fields) { return query_stale<M>(to, fields...); });
  }
  LOCKSTEP_EXPLAIN_NAMED_FIELDS(query_stale);
  /// Queues an already encoded message. See wire::FrameHeader for `flags`.
  [[nodiscard]] ClientResult<std::uint64_t> send_encoded(wire::FrameKind kind, const Address& to,
                                                         std::uint32_t message_type, std::span<const std::byte> payload,
                                                         std::uint8_t flags = 0);
  /// Returns the next finished request, if any. Requests may finish in any order.
  [[nodiscard]] std::optional<Completion> next_completion();
  /// Stops tracking `request`, which then gets no completion. It may still execute.
  void abandon(std::uint64_t request);

  /// Subscribes to an actor's event stream and returns the subscription's number. The first item is `start` or
  /// `failed`. It fails unless it starts within ClientOptions::request_timeout. It then reconnects without a time
  /// limit, and neither repeats nor skips events. A client can have up to 4,096 subscriptions.
  template <class Actor, class Key>
  [[nodiscard]] ClientResult<std::uint64_t> subscribe(Ref<Actor, Key> actor, std::string_view stream,
                                                      const SubscriptionStart& start = StreamStart::end) {
    return subscribe(actor.address(), stream, start);
  }
  [[nodiscard]] ClientResult<std::uint64_t> subscribe(const Address& actor, std::string_view stream,
                                                      const SubscriptionStart& start = StreamStart::end);
  /// Subscribes to the results of a query, and returns the subscription's number. Each result is an item of the kind
  /// `event`. The first follows `start`, and another arrives after each change; see ClientOptions::watch_interval. Only
  /// the latest unread result is kept. No result is older than the one before, even after a move to another member.
  /// An error or a refusal of the query ends the subscription. The encoded query may have up to 1,024 bytes.
  template <Message M, class Actor, class Key, class... Args>
  [[nodiscard]] ClientResult<std::uint64_t> watch(Ref<Actor, Key> actor, const Args&... fields) {
    static_assert(detail::check_accepted<Actor, M>());
    static_assert(is_query<M, Actor>, "lockstep: watch() requires a message that the actor handles as a query");
    const auto payload = build<M>(fields...);
    if (!payload) return std::unexpected(payload.error());
    return watch_encoded(actor.address(), message_id<M>, *payload);
  }
  template <Message M, class Actor, class Key>
  [[nodiscard]] ClientResult<std::uint64_t> watch(Ref<Actor, Key> actor, const Fields<M>& named) {
    return detail::with_arguments<M>(named, [&](const auto&... fields) { return watch<M>(actor, fields...); });
  }
  LOCKSTEP_EXPLAIN_NAMED_FIELDS(watch);
  /// Like watch(), for an already encoded query. `message_type` is its message_id.
  [[nodiscard]] ClientResult<std::uint64_t> watch_encoded(const Address& actor, std::uint32_t message_type,
                                                          std::span<const std::byte> payload);
  /// Returns the next item of any subscription, if any. A subscription pauses while it has 256 KiB of unread events.
  [[nodiscard]] std::optional<SubscriptionItem> next_item();
  /// Ends a subscription or a watch, and discards its unread items.
  void unsubscribe(std::uint64_t subscription);

  /// Returns the number of requests that next_completion() has yet to return.
  [[nodiscard]] std::size_t in_flight() const;
  /// Returns the number that handlers see as Context::session(). It is 0 until a request has opened a session, and
  /// after the node has reported that session's end. The next request then opens a session with another number.
  [[nodiscard]] std::uint64_t session() const;
  /// Returns the time until which the session cannot have expired: one idle time after this client sent the last
  /// heartbeat that the cluster has confirmed. After it, at_session_end() handlers may have run, so stop using what the
  /// session holds. A later heartbeat moves the time again if the session has survived. It is in the past if session()
  /// is 0.
  [[nodiscard]] std::chrono::steady_clock::time_point session_confirmed_until() const;
  /// Returns the node's latest handshake reply. Its limits are 0 before the first handshake.
  [[nodiscard]] const wire::HelloOk& node() const;

 private:
  friend class Client;
  struct Parts;
  explicit AsyncClient(std::unique_ptr<Parts> parts);

  template <class M, class Actor>
  static constexpr bool is_query =
      requires(const Actor& actor, const M& message, GlobalQuery& query) { actor.on(message, query); };

  template <Message M, class Actor, class Key, class... Args>
  [[nodiscard]] ClientResult<std::uint64_t> queue(std::uint8_t flags, Ref<Actor, Key> to, const Args&... fields) {
    static_assert(detail::check_accepted<Actor, M>());
    const auto payload = build<M>(fields...);
    if (!payload) return std::unexpected(payload.error());
    return send_encoded(is_query<M, Actor> ? wire::FrameKind::query : wire::FrameKind::request, to.address(),
                        message_id<M>, *payload, flags);
  }
  /// Encodes a message, which is valid until the next call.
  template <Message M, class... Args>
  [[nodiscard]] ClientResult<std::span<const std::byte>> build(const Args&... fields) {
    try {
      return builder().template encode<M>(fields...);
    } catch (const TrapError& trap) {
      detail::clear_trap();
      if (trap.kind == TrapKind::misuse)
        return std::unexpected(ClientError{.kind = ClientError::Kind::misuse, .message = trap.what});
      return std::unexpected(too_large());
    }
  }
  /// Fails in a process other than the one that created the client.
  [[nodiscard]] ClientResult<void> require_owner() const;
  [[nodiscard]] MessageBuilder& builder();
  [[nodiscard]] ClientError too_large() const;
  [[nodiscard]] client::Core& core();
  [[nodiscard]] const client::RequestChannel& requests() const;
  [[nodiscard]] const client::Subscriber& subscriber() const;

  struct DeleteParts {
    void operator()(Parts* parts) const;
  };
  std::unique_ptr<Parts, DeleteParts> parts_;
};

}  // namespace lockstep
