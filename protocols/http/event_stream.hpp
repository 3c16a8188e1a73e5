// SPDX-License-Identifier: Apache-2.0
#pragma once

/// EventStream serves subscriptions as server-sent events (https://html.spec.whatwg.org/#server-sent-events). Each
/// event's `id` field is its position in the stream. The response lasts until the connection closes. Client I/O thread
/// only.

#include "protocols/http/message_bodies.hpp"
#include "runtime/perimeter/outbox.hpp"
#include "runtime/perimeter/subscriptions.hpp"

namespace lockstep::http {

class EventStream final : public StreamSink {
 public:
  EventStream(Subscriptions& subscriptions, Outbox& outbox, MessageBodies& bodies)
      : subscriptions_(subscriptions), outbox_(outbox), bodies_(bodies) {}

  /// Starts a subscription at the position in the request's Last-Event-ID header or `from` parameter.
  [[nodiscard]] Checked<void> open(Connection& connection, const Resource& resource);

  void write_item(Connection& connection, std::uint64_t id, const wire::StreamItem& item, std::uint32_t message_type,
                  std::span<const std::byte> message) override;
  bool write_end(Connection& connection, std::uint64_t id, const wire::ErrorBody& error) override;

 private:
  Subscriptions& subscriptions_;
  Outbox& outbox_;
  MessageBodies& bodies_;
};

}  // namespace lockstep::http
