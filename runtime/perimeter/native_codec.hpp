// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Encodes and decodes the frames of lockstep/wire.hpp. All input is untrusted. A malformed frame produces an error and
/// closes the connection, because framing is lost. A rejected message produces an error but leaves the connection open.
///
/// All per-client state is in Connection. Client I/O thread only.

#include <cstdint>
#include <span>

#include "lockstep/wire.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/perimeter/authenticator.hpp"
#include "runtime/perimeter/codec.hpp"
#include "runtime/perimeter/connection.hpp"
#include "runtime/perimeter/intake.hpp"
#include "runtime/perimeter/outbox.hpp"
#include "runtime/perimeter/subscriptions.hpp"

namespace lockstep {

class NativeCodec final : public Codec, private StreamSink {
 public:
  /// Generates session secrets, which must be unpredictable.
  using DrawSecret = std::uint64_t (*)();

  NativeCodec(const CodecContext& context, std::uint64_t schema_id, DrawSecret draw_secret)
      : Codec({.name = "native", .max_in_flight = context.limits.native_in_flight(), .has_sessions = true}),
        authenticator_(context.authenticator),
        intake_(context.intake),
        outbox_(context.outbox),
        subscriptions_(context.subscriptions),
        metrics_(context.metrics),
        limits_(context.limits),
        schema_id_(schema_id),
        draw_secret_(draw_secret) {}

  Consumed consume(Connection& connection, std::span<const std::byte> bytes, const Now& now) override;
  Answered send_reply(Connection& connection, const ReplyFrame& reply, std::span<const std::byte> payload) override;
  Answered interrupt(Connection& connection, Interruption why) override;

 private:
  using Then = Consumed::Then;

  [[nodiscard]] Then take(Connection& connection, const wire::FrameHeader& header, std::span<const std::byte> payload,
                          std::int64_t arrival_ns);
  [[nodiscard]] Then take_hello(Connection& connection, std::span<const std::byte> payload, std::int64_t arrival_ns);
  [[nodiscard]] Then take_goodbye(Connection& connection, std::int64_t arrival_ns);
  [[nodiscard]] bool take_event(Connection& connection, const ReplyFrame& reply);
  /// Sends a not_leader error with the leader's id. The caller closes the connection.
  void redirect(Connection& connection);
  /// Tells the client to reconnect and retry later. The caller closes the connection.
  void report_full_disk(Connection& connection);
  void send_members(Connection& connection);
  void send_handshake(Connection& connection);
  [[nodiscard]] Then take_message(Connection& connection, const wire::FrameHeader& header,
                                  std::span<const std::byte> payload, std::int64_t arrival_ns);
  [[nodiscard]] Then take_stream_frame(Connection& connection, const wire::FrameHeader& header,
                                       std::span<const std::byte> payload);
  void write_item(Connection& connection, std::uint64_t id, const wire::StreamItem& item, std::uint32_t message_type,
                  std::span<const std::byte> message) override;
  bool write_end(Connection& connection, std::uint64_t id, const wire::ErrorBody& error) override;
  [[nodiscard]] bool is_valid(const Connection& connection, const wire::FrameHeader& header) const;
  [[nodiscard]] std::uint32_t max_length(wire::FrameKind kind) const;
  Then end(Connection& connection, std::uint64_t request, wire::WireError error, std::uint32_t detail = 0);
  void write_error(Connection& connection, std::uint64_t request, wire::WireError error, std::uint32_t detail,
                   std::string_view text = {});

  Authenticator& authenticator_;
  Intake& intake_;
  Outbox& outbox_;
  Subscriptions& subscriptions_;
  PerimeterMetrics& metrics_;
  CodecLimits limits_;
  std::uint64_t schema_id_;
  DrawSecret draw_secret_;
  Address target_;  // Of the current message, if it has a string key.
};

}  // namespace lockstep
