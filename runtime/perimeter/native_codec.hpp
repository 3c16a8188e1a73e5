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

class NativeCodec final : private StreamSink {
 public:
  /// Generates session secrets, which must be unpredictable.
  using DrawSecret = std::uint64_t (*)();

  NativeCodec(Authenticator& authenticator, Intake& intake, Outbox& outbox, Subscriptions& subscriptions,
              PerimeterMetrics& metrics, const CodecLimits& limits, std::uint64_t schema_id, DrawSecret draw_secret)
      : authenticator_(authenticator),
        intake_(intake),
        outbox_(outbox),
        subscriptions_(subscriptions),
        metrics_(metrics),
        limits_(limits),
        schema_id_(schema_id),
        draw_secret_(draw_secret) {}

  /// Consumes complete frames from the start of `bytes`.
  [[nodiscard]] Consumed consume(Connection& connection, std::span<const std::byte> bytes, std::int64_t arrival_ns);
  /// Encodes a reply. Returns true if the connection must then close.
  [[nodiscard]] bool send_reply(Connection& connection, const ReplyFrame& reply, std::span<const std::byte> payload);
  /// Notifies the client that the node is closing the connection.
  void goodbye(Connection& connection);
  /// Tells the client that its credential is no longer valid. The caller closes the connection.
  void report_revocation(Connection& connection);
  /// Sends a not_leader error with the leader's id. The caller closes the connection.
  void redirect(Connection& connection);
  /// Tells the client to reconnect and retry later. The caller must close the connection.
  void report_full_disk(Connection& connection);

 private:
  using Then = Consumed::Then;

  [[nodiscard]] Then take(Connection& connection, const wire::FrameHeader& header, std::span<const std::byte> payload,
                          std::int64_t arrival_ns);
  [[nodiscard]] Then take_hello(Connection& connection, std::span<const std::byte> payload, std::int64_t arrival_ns);
  [[nodiscard]] Then take_goodbye(Connection& connection, std::int64_t arrival_ns);
  [[nodiscard]] bool take_event(Connection& connection, const ReplyFrame& reply);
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
};

}  // namespace lockstep
