// SPDX-License-Identifier: Apache-2.0
#pragma once

/// MessageBodies converts between messages and the JSON of requests, replies and events. It reuses its buffers, so a
/// result is valid until the next call. Not thread-safe.

#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <string>
#include <string_view>

#include "protocols/http/router.hpp"
#include "protocols/json/json_encoder.hpp"
#include "runtime/perimeter/connection.hpp"

namespace lockstep::http {

/// Returns true if the field's value is written as JSON in a URL query string. Other fields are written as plain text.
[[nodiscard]] bool is_json_parameter(const fbs::Field& field);

/// The JSON of the reply to a request whose actor did not reply.
inline constexpr std::string_view empty_reply_json = R"({"type":null,"body":null})";

class MessageBodies {
 public:
  MessageBodies(const fbs::MessageTypes& types, std::size_t max_payload_bytes);

  /// Returns the size limit for a request body.
  [[nodiscard]] std::size_t max_body_bytes() const { return 2 * max_payload_bytes_ + 4096; }
  /// Builds the message from the body of a POST, or from the query string of a GET.
  [[nodiscard]] Checked<std::span<const std::byte>> read(Connection& connection, const Request& request,
                                                         const Resource& resource);
  /// Builds the message of `handler` from JSON text, which may be empty. For a long text, both functions first return
  /// no bytes and set the connection's conversion. Call them again once that is done.
  [[nodiscard]] Checked<std::span<const std::byte>> read(Connection& connection, std::string_view text,
                                                         const Handler& handler);
  /// See Codec::prepare(). print() uses the result.
  [[nodiscard]] std::shared_ptr<Conversion> prepare(std::uint32_t message_type, std::span<const std::byte> message);
  /// Converts a reply or event to JSON of the form {"type":NAME,"body":FIELDS}.
  [[nodiscard]] Checked<std::string_view> print(std::uint32_t message_type, std::span<const std::byte> payload);

 private:
  struct LargeRequest;
  struct LargeReply;

  [[nodiscard]] Checked<std::span<const std::byte>> read_large(Connection& connection, std::string_view text,
                                                               const fbs::Object& type);
  [[nodiscard]] Checked<const fbs::Object*> type_of(const Handler& handler) const;
  [[nodiscard]] Checked<std::span<const std::byte>> encode(const fbs::Object& type,
                                                           const fbs::JsonResult<void>& parsed);
  [[nodiscard]] fbs::JsonResult<void> parse(const Request& request, const Resource& resource, const fbs::Object& type);

  const fbs::MessageTypes& types_;
  std::size_t max_payload_bytes_;
  fbs::JsonDocument document_;
  fbs::JsonEncoder encoder_{fbs::JsonStyle::web};
  std::string text_;
  std::shared_ptr<LargeReply> prepared_;
  // These keep the latest large results valid.
  std::shared_ptr<LargeRequest> read_;
  std::shared_ptr<LargeReply> printed_;
};

}  // namespace lockstep::http
