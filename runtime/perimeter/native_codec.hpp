// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Encodes and decodes the frames of lockstep/wire.hpp. All input is untrusted. A malformed frame produces an error and
/// closes the connection, because framing is lost. A rejected message produces an error but leaves the connection open.
///
/// All per-client state is in Connection. Client I/O thread only.

#include <cstdint>
#include <expected>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>

#include "lockstep/wire.hpp"
#include "runtime/authentication/authenticator.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/perimeter/codec.hpp"
#include "runtime/perimeter/connection.hpp"
#include "runtime/perimeter/intake.hpp"
#include "runtime/perimeter/keyed_requests.hpp"
#include "runtime/perimeter/outbox.hpp"
#include "runtime/perimeter/rate_limiter.hpp"
#include "runtime/perimeter/subscriptions.hpp"

namespace lockstep {

/// Converts the payloads of the clients with wire::capability_json. A result is valid until the next call of the same
/// function.
class PayloadConverter {
 public:
  struct Target {
    Address actor = {};
    std::uint32_t id = 0;  ///< Of the message type or of the stream.
    bool is_query = false;
    std::span<const std::byte> message = {};
  };
  struct Failure {
    wire::WireError code{};
    std::string text;                   ///< As from print_error().
    std::optional<Address> actor = {};  ///< From read(), if the path names a valid actor.
  };
  template <class T>
  using Converted = std::expected<T, Failure>;

  virtual ~PayloadConverter() = default;
  /// Returns the size limit of a client's payload.
  [[nodiscard]] virtual std::size_t max_bytes() const = 0;
  /// Reads the path and the message of a request, query, subscription or watch. The message is missing if the
  /// connection then awaits_conversion().
  [[nodiscard]] virtual Converted<Target> read(Connection& connection, wire::FrameKind kind, std::string_view text) = 0;
  /// See Codec::prepare().
  [[nodiscard]] virtual std::shared_ptr<Conversion> prepare(std::uint32_t message_type,
                                                            std::span<const std::byte> message) = 0;
  /// Converts a reply or an event. `message` must be 16-byte aligned.
  [[nodiscard]] virtual Converted<std::string_view> print(std::uint32_t message_type,
                                                          std::span<const std::byte> message) = 0;
  /// Returns the text of an error frame. `text` replaces the usual explanation unless it is empty.
  [[nodiscard]] virtual std::string print_error(const wire::ErrorBody& error, std::string_view text) const = 0;
  /// Like print_error(), for a request with an idempotency key.
  [[nodiscard]] virtual std::string print_key_error(wire::WireError error) const = 0;
};

class NativeCodec final : public Codec, private StreamSink {
 public:
  /// Generates session secrets, which must be unpredictable.
  using DrawSecret = std::uint64_t (*)();

  NativeCodec(const CodecContext& context, std::uint64_t schema_id, DrawSecret draw_secret)
      : Codec({.name = "native", .max_in_flight = context.limits.native_in_flight(), .has_sessions = true}),
        application_(context.application),
        authenticator_(context.authenticator),
        intake_(context.intake),
        outbox_(context.outbox),
        subscriptions_(context.subscriptions),
        rates_(context.rates),
        metrics_(context.metrics),
        limits_(context.limits),
        schema_id_(schema_id),
        draw_secret_(draw_secret) {}

  void serve_json(std::unique_ptr<PayloadConverter> converter) { json_ = std::move(converter); }

  Consumed consume(Connection& connection, std::span<const std::byte> bytes, const Now& now) override;
  [[nodiscard]] bool converts_replies(const Connection& connection) const override;
  std::shared_ptr<Conversion> prepare(std::uint32_t message_type, std::span<const std::byte> message) override;
  Answered send_reply(Connection& connection, const ReplyFrame& reply, std::span<const std::byte> payload) override;
  Answered interrupt(Connection& connection, Interruption why) override;
  [[nodiscard]] std::optional<std::string> save(const Connection& connection) const override;

 private:
  using Then = Consumed::Then;

  [[nodiscard]] bool is_valid(const Connection& connection, const wire::FrameHeader& header) const;
  [[nodiscard]] std::uint32_t max_length(const Connection& connection, wire::FrameKind kind) const;
  [[nodiscard]] Then take(Connection& connection, const wire::FrameHeader& header, std::span<const std::byte> payload,
                          std::int64_t arrival_ns);
  [[nodiscard]] Then take_message(Connection& connection, const wire::FrameHeader& header,
                                  std::span<const std::byte> payload, std::int64_t arrival_ns);
  [[nodiscard]] Then take_json_message(Connection& connection, const wire::FrameHeader& header,
                                       std::span<const std::byte> payload, std::int64_t arrival_ns);
  [[nodiscard]] std::optional<Then> read_json(Connection& connection, const wire::FrameHeader& header,
                                              std::span<const std::byte> payload, std::string_view key = {},
                                              std::int64_t arrival_ns = 0);
  [[nodiscard]] Then submit(Connection& connection, const wire::FrameHeader& header, const InboundMessage& message,
                            bool is_query, std::int64_t arrival_ns);
  [[nodiscard]] Then handle_unadmitted(Connection& connection, std::uint64_t request, Admission admission);
  [[nodiscard]] Answered send_converted_reply(Connection& connection, const ReplyFrame& reply,
                                              std::span<const std::byte> payload);
  [[nodiscard]] PayloadConverter::Converted<std::span<const std::byte>> convert(const Connection& connection,
                                                                                std::uint32_t message_type,
                                                                                std::span<const std::byte> message);
  [[nodiscard]] Answered write_reply(Connection& connection, const ReplyFrame& reply,
                                     std::span<const std::byte> payload, std::uint64_t seq);
  [[nodiscard]] Then take_keyed(Connection& connection, const wire::FrameHeader& header,
                                std::span<const std::byte> payload, std::int64_t arrival_ns);
  [[nodiscard]] Then submit_keyed(Connection& connection, std::string_view key, InboundMessage message,
                                  KeyedRequests::Request request, std::int64_t arrival_ns);
  [[nodiscard]] bool may_have_run(const InboundMessage& message, Admission admission, std::int64_t arrival_ns) const;
  [[nodiscard]] Then handle_unadmitted_key(Connection& connection, std::uint64_t request, Admission admission);
  [[nodiscard]] Answered send_keyed_reply(Connection& connection, ReplyFrame reply, std::span<const std::byte> payload);
  [[nodiscard]] Then take_hello(Connection& connection, std::span<const std::byte> payload, std::int64_t arrival_ns);
  [[nodiscard]] Authentication authenticate(Connection& connection, std::span<const std::byte> token);
  [[nodiscard]] Then open_session(Connection& connection, const wire::Hello& hello, std::int64_t arrival_ns);
  [[nodiscard]] std::uint32_t supported_capabilities() const;
  [[nodiscard]] bool take_event(Connection& connection, const ReplyFrame& reply);
  void send_handshake(Connection& connection);
  void send_members(Connection& connection);
  [[nodiscard]] Then take_goodbye(Connection& connection, std::int64_t arrival_ns);
  [[nodiscard]] Then take_stream_frame(Connection& connection, const wire::FrameHeader& header,
                                       std::span<const std::byte> payload);
  [[nodiscard]] Then take_subscription(Connection& connection, const wire::FrameHeader& header,
                                       std::span<const std::byte> payload);
  std::size_t write_item(Connection& connection, std::uint64_t id, const wire::StreamItem& item,
                         std::uint32_t message_type, std::span<const std::byte> message) override;
  std::optional<std::size_t> write_result(Connection& connection, std::uint64_t id, const PageEvent& result,
                                          bool is_refusal) override;
  std::size_t append_item(Connection& connection, std::uint64_t id, const wire::StreamItem& item,
                          std::uint32_t message_type, std::span<const std::byte> message);
  bool write_end(Connection& connection, std::uint64_t id, const wire::ErrorBody& error) override;
  [[nodiscard]] Then reject_for_rate(Connection& connection, std::uint64_t request, std::uint32_t wait_ms);
  Then report_full_disk(Connection& connection);
  Then redirect(Connection& connection);
  [[nodiscard]] Then reject(Connection& connection, std::uint64_t request, wire::WireError error,
                            std::uint32_t detail = 0, std::string_view text = {});
  Then close_with_error(Connection& connection, std::uint64_t request, wire::WireError error, std::uint32_t detail = 0,
                        std::string_view text = {});
  void write_error(Connection& connection, std::uint64_t request, wire::WireError error, std::uint32_t detail,
                   std::string_view text = {}, std::uint64_t seq = 0);
  void append_error(Connection& connection, std::uint64_t request, const wire::ErrorBody& error, std::string_view text,
                    std::uint64_t seq = 0);

  const Application& application_;
  Authenticator& authenticator_;
  Intake& intake_;
  Outbox& outbox_;
  Subscriptions& subscriptions_;
  RateLimiter& rates_;
  PerimeterMetrics& metrics_;
  CodecLimits limits_;
  std::uint64_t schema_id_;
  DrawSecret draw_secret_;
  Address target_;  // Of the current message, if it has a string key.

  std::unique_ptr<PayloadConverter> json_;
  PayloadConverter::Target json_target_;  // The result of read_json().
  // The connection and the number of the frame in json_target_, if that frame waits for capacity or for replies.
  std::optional<std::pair<RouteId, std::uint64_t>> waiting_json_;
};

}  // namespace lockstep
