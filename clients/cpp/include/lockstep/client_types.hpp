// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The options, errors and results that Client and AsyncClient share.

#include <chrono>
#include <cstddef>
#include <cstdint>
#include <expected>
#include <functional>
#include <memory>
#include <span>
#include <string>
#include <variant>
#include <vector>

#include "lockstep/detail/message.hpp"
#include "lockstep/stream_position.hpp"
#include "lockstep/trap.hpp"
#include "lockstep/wire.hpp"

namespace lockstep {

/// How a client authenticates itself and the node. The default is an anonymous client without TLS.
/// The files are in PEM format, and are read once when the client is created.
struct ClientSecurity {
  std::string token = {};  ///< A signed token, or one from `credentials add`. Takes precedence over `certificate`.
  /// Enables TLS 1.3, which verifies the node's certificate and host name. Setting any of the next four fields also
  /// enables TLS.
  bool tls = false;
  std::string authority = {};    ///< Path of the trusted CA certificates. If empty, the system's CAs are trusted.
  std::string certificate = {};  ///< Path of the client certificate.
  std::string key = {};          ///< Path of its unencrypted private key. If empty, `certificate` must contain the key.
  std::string server_name = {};  ///< The name that a node's certificate must have. If empty, the node's host is used.
  bool allow_plaintext_token = false;  ///< Allows sending `token` to a non-loopback address without TLS.
  /// Returns the current token, or "" to keep the previous one. The client calls it on its own thread, so it must not
  /// block or use the client. The client keeps the result until a node rejects it or it is about to expire. It then
  /// resumes its session with the next token, which must have the same principal. Until there is one, the client asks
  /// at intervals that grow to 3.2 s. Requests wait until their timeout, and subscriptions for 10 s. Without this
  /// function, the expiry of `token` ends the client.
  std::function<std::string()> current_token = {};
};

/// The host `ipc:PATH` selects shared memory with a node on this host that runs with `--ipc PATH`. The port is then
/// ignored, and TLS is not used.
struct NodeAddress {
  std::string host = "127.0.0.1";
  std::uint16_t port = 0;

  friend bool operator==(const NodeAddress&, const NodeAddress&) = default;
};

/// The settings for Client::connect() and AsyncClient::create().
struct ClientOptions {
  std::string host = "127.0.0.1";  ///< See NodeAddress.
  std::uint16_t port = 0;
  /// Other cluster members. The client tries them in order when a node is unreachable or is not the leader.
  std::vector<NodeAddress> others = {};
  std::chrono::milliseconds connect_timeout{2'000};   ///< Time for one attempt to connect to every node.
  std::chrono::milliseconds request_timeout{10'000};  ///< Time limit of a call, including its retries.
  /// The client reconnects, to the next node if it knows one, if a reply is pending and no data arrives for this
  /// long. Subscriptions wait 3 s longer, to allow for the interval between heartbeats.
  std::chrono::milliseconds silence_timeout{2'000};
  /// The oldest application release that a node may run. The client rejects a node with an older release, because that
  /// node would ignore newer message fields.
  std::uint16_t min_release = 0;
  ClientSecurity security = {};
  /// Also use the addresses that the members report, so that one member's address is enough to find the leader.
  bool discover = true;
  /// Polls for replies instead of sleeping, which takes a whole CPU. AsyncClient::timeout_ms() is then 0 while the
  /// client is connected. Over shared memory, a request then needs no system call.
  bool spin = false;
  /// If not zero, the session stays open while this client is alive, and ends once the node has not heard from it for
  /// this long. An actor can learn of that with Context::at_session_end(). The node may change the value; see
  /// wire::Hello. The client sends a heartbeat after each third of this time. AsyncClient::process() does that. With a
  /// Client, call keep_alive() or wait for a reply or an item at least that often.
  std::chrono::milliseconds session_timeout{0};
  /// The least time between two results of a watch. The node clamps it to the range from 20 ms to 1 s.
  std::chrono::milliseconds watch_interval{100};
  bool seq =
      false;  ///< Asks for the sequence numbers of requests, which costs the node a little time. See Reply::seq().
};

/// The failure of a client's function or request. Check `kind` before sending a request again, because it may have
/// taken effect. An actor's refusal of a request is not an error; see Reply::is_refusal().
struct ClientError {
  enum class Kind {
    unreachable,  ///< No node served the call in time. Nothing was executed.
    timeout,      ///< No reply arrived in time. The request may still execute.
    closed,       ///< Reconnecting failed. Pending requests stay in flight.
    rejected,     ///< The request was not executed. See `code`.
    trapped,      ///< The handler failed and its changes were rolled back.
    incomplete,   ///< The request's handler took effect, but a later handler that the request triggered failed.
    reply_lost,   ///< The request executed, but its reply was too large to cache or to convert.
    /// The request may or may not have executed: its session expired, or the node was upgraded to a
    /// release that rejects the message. If `code` is `pending`, it has begun and may still complete.
    unknown,
    misuse,  ///< The message is invalid or too large, the request is not in flight, or the process has forked.
  };
  Kind kind = Kind::closed;
  wire::WireError code{};          ///< The node's error code, if any. After a timeout, it says why no node served.
  TrapKind trap = TrapKind::none;  ///< How the handler failed, if `kind` is `trapped` or `incomplete`.
  std::string message = {};
  std::uint64_t seq = 0;                     ///< See Reply::seq().
  std::chrono::milliseconds retry_after{0};  ///< The time to wait, if `code` is `rate_limited`.
};

/// A value or a ClientError. Calling `value()` on an error throws std::bad_expected_access.
template <class T>
using ClientResult = std::expected<T, ClientError>;

/// The reply to one request. Owns its payload.
class Reply {
 public:
  Reply() = default;
  Reply(std::uint64_t request, std::uint32_t message_type, std::span<const std::byte> payload, bool is_refusal = false,
        std::uint64_t seq = 0);

  /// Returns the number that send() gave the request.
  [[nodiscard]] std::uint64_t request() const { return request_; }
  /// Returns the request's sequence number, for `replay trace`. It is 0 without ClientOptions::seq, for a query, and
  /// sometimes for a request that the client had to resend.
  [[nodiscard]] std::uint64_t seq() const { return seq_; }
  [[nodiscard]] std::uint32_t message_type() const { return message_type_; }
  /// Returns true if the request executed but the actor sent no reply message.
  [[nodiscard]] bool is_empty() const { return message_type_ == 0; }
  /// Returns true if the message is the error with which the actor refused the request. Nothing changed.
  [[nodiscard]] bool is_refusal() const { return is_refusal_; }
  /// Returns the unverified message, aligned to 16 bytes. The bytes are valid for the lifetime of this Reply.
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
  std::uint64_t request_ = 0;
  std::uint64_t seq_ = 0;
  std::uint32_t message_type_ = 0;
  bool is_refusal_ = false;
  std::size_t bytes_ = 0;
  std::unique_ptr<Unit[]> units_;
};

/// Where a subscription starts: StreamStart::end, StreamStart::oldest, or after a position.
using SubscriptionStart = std::variant<StreamStart, StreamPosition>;

/// An event of a stream, a result of a watched query, or a notice about the subscription.
struct SubscriptionItem {
  enum class Kind {
    start,  ///< A member has accepted the subscription. Client::subscribe() and watch() consume this item.
    event,
    gap,  ///< The stream dropped unread events. The subscription continues with the oldest remaining event.
    /// The actor that owns the stream stopped, or the subscriber's position does not belong to this stream (for
    /// example, after a restore from a backup). The subscription continues with the oldest event.
    reset,
    failed,  ///< The subscription has ended. See `error`. If the actor refused a watched query, see `message` too.
  };
  std::uint64_t subscription = 0;  ///< The result of subscribe() or watch().
  Kind kind = Kind::event;
  StreamPosition position = {};  ///< To resume after this item, subscribe from this position.
  Reply message = {};            ///< Empty unless the item is an event or a refusal.
  ClientError error = {};

  /// Returns nullptr unless the item has a message of type `M`. The pointer is valid for the lifetime of the item.
  template <Message M>
  [[nodiscard]] const M* as() const {
    return message.as<M>();
  }
};

}  // namespace lockstep
