// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Serves an application's requests, queries and streams over HTTP, as described in docs/guides/http.md.
///
/// A request's bytes stay in the connection's input until the request is submitted or rejected. As a result, the usual
/// timeout for incomplete input also applies to HTTP, and a partly received request survives an upgrade.
///
/// A request for /v1/session hands its connection over to the codec of the native protocol.
///
/// Client I/O thread only.

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <string_view>

#include "protocols/http/browser_policy.hpp"
#include "protocols/http/date_header.hpp"
#include "protocols/http/message_bodies.hpp"
#include "protocols/http/websocket.hpp"
#include "runtime/authentication/authenticator.hpp"
#include "runtime/perimeter/codec.hpp"
#include "runtime/perimeter/outbox.hpp"
#include "runtime/perimeter/rate_limiter.hpp"
#include "runtime/perimeter/subscriptions.hpp"

namespace lockstep::http {

/// EventStream serves subscriptions as server-sent events (https://html.spec.whatwg.org/#server-sent-events). Each
/// event's `id` field is its position in the stream. The response lasts until the connection closes. Client I/O thread
/// only.
class EventStream final : public StreamSink {
 public:
  EventStream(const Intake& intake, Subscriptions& subscriptions, Outbox& outbox, MessageBodies& bodies)
      : intake_(intake), subscriptions_(subscriptions), outbox_(outbox), bodies_(bodies) {}

  /// Starts a subscription at the position in the request's Last-Event-ID header or `from` parameter.
  [[nodiscard]] Checked<void> open(Connection& connection, const Resource& resource);

  std::size_t write_item(Connection& connection, std::uint64_t id, const wire::StreamItem& item,
                         std::uint32_t message_type, std::span<const std::byte> message) override;
  bool write_end(Connection& connection, std::uint64_t id, const wire::ErrorBody& error) override;

 private:
  void append_item(Connection& connection, const wire::StreamItem& item, std::uint32_t message_type,
                   std::span<const std::byte> message);

  [[nodiscard]] Problem explain(const wire::ErrorBody& error) const;

  const Intake& intake_;
  Subscriptions& subscriptions_;
  Outbox& outbox_;
  MessageBodies& bodies_;
};

class HttpCodec final : public Codec {
 public:
  struct Options {
    BrowserPolicy browsers;
    std::uint64_t member = 0;  ///< This node's id, or 0 if it is standalone.
  };

  HttpCodec(const CodecContext& context, Options options);

  Consumed consume(Connection& connection, std::span<const std::byte> bytes, const Now& now) override;
  [[nodiscard]] bool converts_replies(const Connection&) const override { return true; }
  std::shared_ptr<Conversion> prepare(std::uint32_t message_type, std::span<const std::byte> message) override {
    return bodies_.prepare(message_type, message);
  }
  Answered send_reply(Connection& connection, const ReplyFrame& reply, std::span<const std::byte> payload) override;
  Answered interrupt(Connection& connection, Interruption why) override;

 private:
  [[nodiscard]] Consumed take_request(Connection& connection, std::string_view input, std::int64_t arrival_ns);
  [[nodiscard]] Checked<void> serve(Connection& connection, std::int64_t arrival_ns);
  [[nodiscard]] Checked<void> accept_upgrade(Connection& connection);
  void switch_protocol(Connection& connection);
  [[nodiscard]] Checked<void> check_rate(Connection& connection);
  [[nodiscard]] Checked<void> serve_resource(Connection& connection, std::int64_t arrival_ns);
  [[nodiscard]] bool may_have_run(const Request& request, const Problem& problem, std::int64_t arrival_ns) const;
  [[nodiscard]] Checked<void> look_up(Connection& connection, std::int64_t arrival_ns);
  [[nodiscard]] Checked<void> await_reply(Connection& connection, const InboundMessage& message, Admission admission);
  [[nodiscard]] Checked<Authentication> authenticate(Connection& connection);
  [[nodiscard]] Checked<void> submit(Connection& connection, const Resource& resource, std::int64_t arrival_ns);
  [[nodiscard]] Problem admission_problem(const Request& request, Admission admission) const;
  [[nodiscard]] std::string describe_node() const;
  void report(Connection& connection, const Problem& problem);

  Intake& intake_;
  Outbox& outbox_;
  Authenticator& authenticator_;
  RateLimiter& rates_;
  Codec& native_;
  PerimeterMetrics& metrics_;
  const CodecLimits& limits_;  ///< A reference, because a new member learns its cluster tag later.
  const Now& now_;
  DateHeader date_;
  Options options_;
  Router router_;
  MessageBodies bodies_;
  EventStream events_;
  WebSockets websockets_;
  std::string openapi_;
};

}  // namespace lockstep::http
