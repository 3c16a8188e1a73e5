// SPDX-License-Identifier: Apache-2.0
#include "replay/core/message_decoder.hpp"

#include <fmt/format.h>

#include "lockstep/detail/message_types.hpp"
#include "lockstep/manifest.hpp"
#include "protocols/json/message_json.hpp"

namespace lockstep {

Result<MessageDecoder> MessageDecoder::from_schema(std::span<const std::byte> schema) {
  const auto manifest = Manifest::decode(schema);
  if (!manifest) return fail(ErrorCode::corrupt, manifest.error());
  MessageDecoder decoder;
  if (!decoder.types_.add(manifest->schema()))
    return fail(ErrorCode::corrupt, "the journal's schema is not a FlatBuffers binary schema");
  return decoder;
}

std::string MessageDecoder::name(std::uint32_t message_type) const {
  const fbs::Object* const type = types_.find(message_type);
  return type == nullptr ? std::string() : type->name;
}

Result<std::string> MessageDecoder::json(std::uint32_t message_type, std::span<const std::byte> payload) const {
  const fbs::Object* const type = LOCKSTEP_TRY(find(message_type));
  if (!fbs::verify_message(*type, payload))
    return fail(ErrorCode::corrupt, fmt::format("the payload is not a valid {} message", type->name));
  return fbs::message_to_json(*type, payload);
}

Result<std::vector<std::byte>> MessageDecoder::encode(std::uint32_t message_type, const std::string& text) const {
  return fbs::message_from_json(*LOCKSTEP_TRY(find(message_type)), text);
}

Result<const fbs::Object*> MessageDecoder::find(std::uint32_t message_type) const {
  if (const fbs::Object* const type = types_.find(message_type)) return type;
  return fail(ErrorCode::incompatible, fmt::format("the schema has no message type with id {:08x}", message_type));
}

Result<std::shared_ptr<const MessageDecoder>> attach_decoder(Manifest& manifest) {
  auto decoder = std::make_shared<const MessageDecoder>(LOCKSTEP_TRY(MessageDecoder::from_schema(manifest.encode())));
  manifest.decode_events_with([decoder](std::uint32_t type, std::span<const std::byte> message) {
    const Result<std::string> json = decoder->json(type, message);
    return json ? std::optional(DecodedEvent{decoder->name(type), *json}) : std::nullopt;
  });
  return decoder;
}

std::set<std::pair<std::string, std::size_t>> MessageDecoder::decimal_fields() const {
  std::set<std::pair<std::string, std::size_t>> fields;
  for (const std::vector<fbs::Object>& schema : types_.objects())
    for (const fbs::Object& object : schema)
      for (const fbs::Field& field : object.fields)
        if (field.type.decimals != 0) fields.emplace(field.name, field.type.decimals);
  return fields;
}

}  // namespace lockstep
