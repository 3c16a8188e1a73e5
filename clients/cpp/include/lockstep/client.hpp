// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Blocking client for the native protocol (lockstep/wire.hpp). Not thread-safe: create one per thread.
///
///     auto client = lockstep::Client::connect({.port = 7000});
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
/// idle session is replaced transparently. Queries do not need a session.
///
/// Queries are linearizable and are served by the leader. query_stale() reads possibly stale state from the connected
/// member and needs no quorum:
///
///     auto reply = client->query_stale<GetBalance>(lockstep::ref<Bank>(7), account);

#include <chrono>
#include <cstddef>
#include <cstdint>
#include <expected>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "lockstep/address.hpp"
#include "lockstep/client_security.hpp"
#include "lockstep/detail/encode.hpp"
#include "lockstep/detail/message.hpp"
#include "lockstep/query.hpp"
#include "lockstep/receives.hpp"
#include "lockstep/trap.hpp"
#include "lockstep/wire.hpp"

namespace lockstep {

struct NodeAddress {
  std::string host = "127.0.0.1";
  std::uint16_t port = 0;
};

struct ClientOptions {
  std::string host = "127.0.0.1";
  std::uint16_t port = 0;
  /// Other cluster members. The client tries them in order when a node is unreachable or is not the leader.
  std::vector<NodeAddress> others = {};
  std::chrono::milliseconds connect_timeout{2'000};   ///< Time limit for connecting, including the handshake.
  std::chrono::milliseconds request_timeout{10'000};  ///< Time to wait for each reply, including reconnects.
  /// The client switches to the next node if a reply is pending and no data arrives for this long. Ignored if `others`
  /// is empty.
  std::chrono::milliseconds silence_timeout{2'000};
  /// The client refuses nodes that run an earlier release, because they would ignore newer message fields.
  std::uint16_t min_release = 0;
  ClientSecurity security = {};
};

struct ClientError {
  enum class Kind {
    unreachable,  ///< The initial connection failed.
    timeout,      ///< No reply arrived in time. The request may still execute.
    closed,       ///< Reconnecting failed. Pending requests stay in flight.
    rejected,     ///< The request was not executed. See `code`.
    trapped,      ///< The handler failed and its changes were rolled back.
    incomplete,   ///< The request's own handler took effect, but a handler that ran because of it failed.
    reply_lost,   ///< The request executed, but its reply was too large to cache.
    unknown,      ///< Outcome unknown: the session expired, the node halted, or an upgrade retired the message.
    misuse,       ///< The message is invalid or too large, or the request is not in flight.
  };
  Kind kind = Kind::closed;
  wire::WireError code{};          ///< The node's error code, if `kind` is `rejected`, `trapped` or `incomplete`.
  TrapKind trap = TrapKind::none;  ///< How the handler failed, if `kind` is `trapped` or `incomplete`.
  std::string message;
};

template <class T>
using ClientResult = std::expected<T, ClientError>;

/// The reply to one request. Owns its payload.
class Reply {
 public:
  Reply(std::uint64_t request, std::uint32_t message_type, std::span<const std::byte> payload);

  [[nodiscard]] std::uint64_t request() const { return request_; }
  [[nodiscard]] std::uint32_t message_type() const { return message_type_; }
  /// Returns true if the request executed but the actor sent no reply message.
  [[nodiscard]] bool is_empty() const { return message_type_ == 0; }
  [[nodiscard]] std::span<const std::byte> payload() const {
    return {reinterpret_cast<const std::byte*>(units_.get()), bytes_};
  }
  /// Returns the payload as `M`, or nullptr if it has another type or is invalid. The pointer is valid for the lifetime
  /// of this Reply.
  template <Message M>
  [[nodiscard]] const M* as() const {
    if (message_type_ != message_id<M> || !verify<M>(payload())) return nullptr;
    return &decode<M>(payload().data());
  }

 private:
  struct alignas(16) Unit {
    std::byte bytes[16];
  };
  std::uint64_t request_;
  std::uint32_t message_type_;
  std::size_t bytes_;
  std::unique_ptr<Unit[]> units_;
};

class Client {
 public:
  /// Connects and performs the handshake.
  [[nodiscard]] static ClientResult<Client> connect(const ClientOptions& options);
  Client(Client&&) noexcept;
  Client& operator=(Client&&) noexcept;
  /// Asks the node to close the session, without blocking.
  ~Client();

  /// Builds `M` from `fields`, sends it and waits for the reply. Abandons the request on timeout. If the actor handles
  /// `M` as a query, it reads committed state and is not journaled.
  template <Message M, class Actor, class... Args>
  [[nodiscard]] ClientResult<Reply> request(Ref<Actor> to, const Args&... fields) {
    const ClientResult<std::uint64_t> number = send<M>(to, fields...);
    if (!number) return std::unexpected(number.error());
    return collect_or_abandon(*number);
  }

  /// Queries the connected member's local state. A follower may lag, without bound if it is partitioned. On a
  /// standalone node this is equivalent to request().
  template <Message M, class Actor, class... Args>
  [[nodiscard]] ClientResult<Reply> query_stale(Ref<Actor> to, const Args&... fields) {
    static_assert(is_query<M, Actor>, "lockstep: query_stale() requires a message that the actor handles as a query");
    const ClientResult<std::uint64_t> number = queue<M>(wire::flag_stale, to, fields...);
    if (!number) return std::unexpected(number.error());
    return collect_or_abandon(*number);
  }

  /// Queues `M` and returns its request number. It is sent by the next flush() or collect(), or when the buffer fills.
  template <Message M, class Actor, class... Args>
  [[nodiscard]] ClientResult<std::uint64_t> send(Ref<Actor> to, const Args&... fields) {
    return queue<M>(std::uint8_t{0}, to, fields...);
  }
  /// Queues an already encoded message. See wire::FrameHeader for `flags`.
  [[nodiscard]] ClientResult<std::uint64_t> send_encoded(wire::FrameKind kind, const Address& to,
                                                         std::uint32_t message_type, std::span<const std::byte> payload,
                                                         std::uint8_t flags = 0);

  /// Writes all queued requests to the socket.
  [[nodiscard]] ClientResult<void> flush();
  /// Waits for the reply to `request`. Each reply can be collected once. Returns an error if the request was rejected
  /// or its handler failed. The call can be retried after a `timeout` or `closed` error.
  [[nodiscard]] ClientResult<Reply> collect(std::uint64_t request);
  /// Waits for the reply to any request. If that request failed, `*failed` is set to its number, and otherwise to 0.
  [[nodiscard]] ClientResult<Reply> collect_any(std::uint64_t* failed = nullptr);

  /// Stops tracking `request`. It may still execute.
  void abandon(std::uint64_t request);

  /// Returns the number of requests queued or sent but not yet collected.
  [[nodiscard]] std::size_t in_flight() const;
  /// Returns the node's handshake reply, which includes its limits.
  [[nodiscard]] const wire::HelloOk& node() const;

 private:
  class Connection;
  explicit Client(std::unique_ptr<Connection> connection);

  template <class M, class Actor>
  static constexpr bool is_query =
      requires(const Actor& actor, const M& message, Query& query) { actor.on(message, query); };

  template <Message M, class Actor, class... Args>
  [[nodiscard]] ClientResult<std::uint64_t> queue(std::uint8_t flags, Ref<Actor> to, const Args&... fields) {
    static_assert(detail::check_accepted<Actor, M>());
    try {
      return send_encoded(is_query<M, Actor> ? wire::FrameKind::query : wire::FrameKind::request, to.address(),
                          message_id<M>, builder().template encode<M>(fields...), flags);
    } catch (const TrapError& trap) {
      detail::clear_trap();
      if (trap.kind == TrapKind::misuse)
        return std::unexpected(ClientError{.kind = ClientError::Kind::misuse, .message = trap.what});
      return std::unexpected(too_large());
    }
  }
  [[nodiscard]] ClientResult<Reply> collect_or_abandon(std::uint64_t request);
  [[nodiscard]] MessageBuilder& builder();
  [[nodiscard]] ClientError too_large() const;

  std::unique_ptr<Connection> connection_;
};

}  // namespace lockstep
