// SPDX-License-Identifier: Apache-2.0
#pragma once

/// MessageBodies converts between messages and the JSON of requests, replies and events. It reuses its buffers, so a
/// result is valid until the next call. Not thread-safe.

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <string_view>

#include "protocols/http/router.hpp"
#include "protocols/json/json_encoder.hpp"

namespace lockstep::http {

/// Returns true if the field's value is written as JSON in a URL query string. Other fields are written as plain text.
[[nodiscard]] bool is_json_parameter(const fbs::Field& field);

/// The JSON of the reply to a request whose actor did not reply.
inline constexpr std::string_view empty_reply_json = R"({"type":null,"body":null})";

class MessageBodies {
 public:
  MessageBodies(const fbs::MessageTypes& types, std::size_t max_payload_bytes);

  /// Returns the size limit for a request body. Together with the limit on the number of JSON values, it keeps the time
  /// to parse one request below Raft's default election timeout.
  [[nodiscard]] std::size_t max_body_bytes() const { return 2 * max_payload_bytes_ + 4096; }
  /// Builds the message from the body of a POST, or from the query string of a GET.
  [[nodiscard]] Checked<std::span<const std::byte>> read(const Request& request, const Resource& resource);
  /// Builds the message of `handler` from JSON text, which may be empty.
  [[nodiscard]] Checked<std::span<const std::byte>> read(std::string_view text, const Handler& handler);
  /// Converts a reply or event to JSON of the form {"type":NAME,"body":FIELDS}.
  [[nodiscard]] Checked<std::string_view> print(std::uint32_t message_type, std::span<const std::byte> payload);

 private:
  [[nodiscard]] Checked<const fbs::Object*> type_of(const Handler& handler) const;
  [[nodiscard]] Checked<std::span<const std::byte>> encode(const fbs::Object& type,
                                                           const fbs::JsonResult<void>& parsed);
  [[nodiscard]] fbs::JsonResult<void> parse(const Request& request, const Resource& resource, const fbs::Object& type);

  const fbs::MessageTypes& types_;
  std::size_t max_payload_bytes_;
  fbs::JsonDocument document_;
  fbs::JsonEncoder encoder_{fbs::JsonStyle::web};
  std::string text_;
};

}  // namespace lockstep::http
