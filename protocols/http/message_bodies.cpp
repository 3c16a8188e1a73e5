// SPDX-License-Identifier: Apache-2.0
#include "protocols/http/message_bodies.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <vector>

#include "base/error.hpp"
#include "base/json_writer.hpp"
#include "base/text.hpp"
#include "lockstep/detail/message_types.hpp"

namespace lockstep::http {

bool is_json_parameter(const fbs::Field& field) {
  using fbs::Kind;
  if (field.is_vector) return !fbs::is_plain_byte(field.type);
  const Kind kind = field.type.kind;
  return field.array_length != 0 ||
         (kind != Kind::string && kind != Kind::signed_integer && kind != Kind::unsigned_integer);
}

struct MessageBodies::LargeRequest final : Conversion {
  LargeRequest(const MessageBodies& owner, std::string_view json, const fbs::Object& object)
      : types(owner.types_), max_payload_bytes(owner.max_payload_bytes_), type(object), text(json) {
    memory_bytes = 2 * text.size();
  }
  void run() override {
    MessageBodies bodies(types, max_payload_bytes);
    if (const auto encoded = bodies.encode(type, bodies.document_.parse(text)))
      message->assign(encoded->begin(), encoded->end());
    else
      message = std::unexpected(encoded.error());
  }

  const fbs::MessageTypes& types;
  const std::size_t max_payload_bytes;
  const fbs::Object& type;
  const std::string text;
  Checked<std::vector<std::byte>> message;
};

struct MessageBodies::LargeReply final : Conversion {
  LargeReply(const MessageBodies& owner, std::uint32_t type, std::span<const std::byte> bytes)
      : bodies(owner.types_, owner.max_payload_bytes_), message_type(type), message(bytes.begin(), bytes.end()) {}
  void run() override { text = bodies.print(message_type, message); }
  [[nodiscard]] bool has_text_of(std::uint32_t type, std::span<const std::byte> bytes) const {
    return is_done && type == message_type && std::ranges::equal(bytes, message);
  }

  MessageBodies bodies;
  const std::uint32_t message_type;
  const std::vector<std::byte> message;
  Checked<std::string_view> text;
};

MessageBodies::MessageBodies(const fbs::MessageTypes& types, std::size_t max_payload_bytes)
    : types_(types), max_payload_bytes_(max_payload_bytes), document_(max_payload_bytes / 8 + 4096) {}

Checked<const fbs::Object*> MessageBodies::type_of(const Handler& handler) const {
  if (const fbs::Object* const type = types_.find(handler.message_type)) return type;
  return reject(problems::not_found, "the actor's Schema does not contain this message");
}

Checked<std::span<const std::byte>> MessageBodies::read(Connection& connection, const Request& request,
                                                        const Resource& resource) {
  if (request.method == Method::post && resource.parameters.empty())
    return read(connection, request.body, *resource.handler);
  const fbs::Object* const type = LOCKSTEP_TRY(type_of(*resource.handler));
  return encode(*type, parse(request, resource, *type));
}

Checked<std::span<const std::byte>> MessageBodies::read(Connection& connection, std::string_view text,
                                                        const Handler& handler) {
  const fbs::Object* const type = LOCKSTEP_TRY(type_of(handler));
  if (text.size() > Conversion::max_inline_bytes) return read_large(connection, text, *type);
  return encode(*type, document_.parse(text.empty() ? "{}" : text));
}

[[gnu::noinline]] Checked<std::span<const std::byte>> MessageBodies::read_large(Connection& connection,
                                                                                std::string_view text,
                                                                                const fbs::Object& type) {
  read_ = std::static_pointer_cast<LargeRequest>(connection.conversions.request());
  if (read_ == nullptr || &read_->type != &type || read_->text != text) {
    connection.conversions.set_request(std::make_shared<LargeRequest>(*this, text, type));
    return {};
  }
  LOCKSTEP_ASSERT(read_->is_done, "a request must be retried only after its conversion");
  if (!read_->message) return std::unexpected(read_->message.error());
  return std::span<const std::byte>(*read_->message);
}

std::shared_ptr<Conversion> MessageBodies::prepare(std::uint32_t message_type, std::span<const std::byte> message) {
  if (prepared_ != nullptr && prepared_->has_text_of(message_type, message)) return nullptr;
  prepared_ = std::make_shared<LargeReply>(*this, message_type, message);
  return prepared_;
}

/// Encodes the document, unless its parsing has failed.
Checked<std::span<const std::byte>> MessageBodies::encode(const fbs::Object& type,
                                                          const fbs::JsonResult<void>& parsed) {
  const auto invalid = [&](const fbs::JsonError& error) {
    return reject(error.field.empty() ? problems::malformed : problems::invalid_field, error.text(type.name),
                  error.field);
  };
  if (!parsed) return invalid(parsed.error());
  const auto payload = encoder_.encode(type, document_.root());
  if (!payload) return invalid(payload.error());
  if (payload->size() <= max_payload_bytes_) return *payload;
  return reject(problems::too_large, fmt::format("{} has {} bytes when encoded, but the limit is {}", type.name,
                                                 payload->size(), max_payload_bytes_));
}

/// Parses the query string.
fbs::JsonResult<void> MessageBodies::parse(const Request& request, const Resource& resource, const fbs::Object& type) {
  const auto error = [](std::string_view field, const char* problem) {
    return std::unexpected(fbs::JsonError{std::string(field), problem});
  };
  if (request.method == Method::post)
    return error(resource.parameters.front().name, "is in the query string; in a POST, put the fields in the body");
  if (!request.body.empty()) return error("", "has a body; in a GET, put the fields in the query string");
  for (fbs::JsonDocument::Member& parameter : resource.parameters) {
    if (!is_utf8(parameter.text)) return error(parameter.name, "is not valid UTF-8");
    const auto field = std::ranges::find(type.fields, parameter.name, &fbs::Field::name);
    parameter.is_json =
        field != type.fields.end() && is_json_parameter(*field) && !fbs::names_non_finite(parameter.text);
  }
  return document_.parse(resource.parameters);
}

Checked<std::string_view> MessageBodies::print(std::uint32_t message_type, std::span<const std::byte> payload) {
  if (prepared_ != nullptr && prepared_->has_text_of(message_type, payload)) {
    printed_ = prepared_;
    return printed_->text;
  }
  const fbs::Object* const type = types_.find(message_type);
  if (type == nullptr)
    return reject(problems::invalid_reply,
                  "the actor produced a message whose type is not listed in any actor's Schema");
  if (!fbs::verify_message(*type, payload))
    return reject(problems::invalid_reply, fmt::format("the actor produced an invalid {}", type->name));
  text_.clear();
  JsonWriter json(text_);
  json.begin_object();
  json.key("type").string(type->name);
  // One message must not occupy the thread for long, and its JSON must fit in the connection's output.
  const std::size_t max_bytes =
      fbs::max_json_bytes(std::min(payload.size(), std::max(payload.size(), max_payload_bytes_) / 4));
  if (fbs::append_json(json.key("body").begin_value(), *type, payload, fbs::JsonStyle::web, max_bytes)) {
    json.end_object();
    return text_;
  }
  return reject(problems::large_reply,
                fmt::format("the JSON of this {} of {} bytes exceeds {} bytes; use the native protocol to read it",
                            type->name, payload.size(), max_bytes));
}

}  // namespace lockstep::http
