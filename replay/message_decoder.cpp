// SPDX-License-Identifier: Apache-2.0
#include "replay/message_decoder.hpp"

#include <flatbuffers/idl.h>
#include <flatbuffers/reflection.h>
#include <fmt/format.h>

#include <algorithm>
#include <cstring>
#include <map>

#include "actors/lockstep/address.hpp"
#include "lockstep/manifest.hpp"
#include "replay/flatbuffers_json.hpp"

namespace lockstep {
namespace {

const std::uint8_t* as_u8(std::span<const std::byte> bytes) {
  return reinterpret_cast<const std::uint8_t*>(bytes.data());
}

/// Prints a struct by reflection, because the FlatBuffers printer requires a root table.
std::string struct_json(const reflection::Schema& schema, const reflection::Object& object, const std::uint8_t* data) {
  std::map<std::uint16_t, const reflection::Field*> by_offset;
  for (const reflection::Field* field : *object.fields()) by_offset[field->offset()] = field;
  std::string out = "{";
  for (const auto& [offset, field] : by_offset) {
    if (out.size() > 1) out += ", ";
    out += fmt::format("\"{}\": ", field->name()->str());
    const reflection::BaseType type = field->type()->base_type();
    const std::uint8_t* const value = data + offset;
    if (type == reflection::Obj) {
      out += struct_json(schema, *schema.objects()->Get(static_cast<unsigned>(field->type()->index())), value);
    } else if (type == reflection::Float || type == reflection::Double) {
      out += fmt::format("{}", flatbuffers::GetAnyValueF(type, value));
    } else if (type == reflection::Array) {
      out += "\"(array)\"";
    } else if (type == reflection::ULong) {
      out += fmt::format("{}", flatbuffers::ReadScalar<std::uint64_t>(value));
    } else {
      out += fmt::format("{}", flatbuffers::GetAnyValueI(type, value));
    }
  }
  return out + "}";
}

std::string field_names(const reflection::Object& object) {
  std::map<std::uint16_t, std::string> by_offset;  // The binary schema sorts fields by name.
  for (const reflection::Field* field : *object.fields())
    if (!field->deprecated()) by_offset[field->offset()] = field->name()->str();
  std::string names;
  for (const auto& [offset, name] : by_offset) names += (names.empty() ? "" : ", ") + name;
  return names.empty() ? "no fields" : names;
}

/// One FlatBuffers binary schema (.bfbs) stored in the journal, and the parser that prints its messages.
struct Schema {
  std::vector<std::byte> bfbs;  ///< Backing storage for `root` and its objects.
  const reflection::Schema* root = nullptr;
  std::unique_ptr<flatbuffers::Parser> parser;
};

Result<std::unique_ptr<Schema>> load_schema(std::span<const std::byte> bfbs) {
  auto schema = std::make_unique<Schema>();
  schema->bfbs.assign(bfbs.begin(), bfbs.end());
  flatbuffers::Verifier verifier(as_u8(schema->bfbs), schema->bfbs.size());
  if (bfbs.empty() || !reflection::VerifySchemaBuffer(verifier))
    return fail(ErrorCode::corrupt, "the journal's schema is not a FlatBuffers binary schema");
  schema->root = reflection::GetSchema(schema->bfbs.data());
  flatbuffers::IDLOptions options;
  options.strict_json = true;
  options.indent_step = -1;  // Single-line output.
  options.output_default_scalars_in_json = true;
  options.output_enum_identifiers = true;
  options.allow_non_utf8 = true;  // valid_json() later converts non-UTF-8 strings to base64.
  schema->parser = std::make_unique<flatbuffers::Parser>(options);
  if (!schema->parser->Deserialize(as_u8(schema->bfbs), schema->bfbs.size()))
    return fail(ErrorCode::incompatible, "the journal's schema was written by an unsupported FlatBuffers version");
  return schema;
}

/// Prints a buffer of the parser's root type. Returns false on failure. FlatBuffers 23.5 renamed GenerateText to
/// GenText and made it return an error string. This function is a template so that it can detect which one exists.
bool table_json(const auto& parser, const std::uint8_t* buffer, std::string& text) {
  if constexpr (requires { GenText(parser, buffer, &text); }) {
    return GenText(parser, buffer, &text) == nullptr;
  } else {
    return GenerateText(parser, buffer, &text) == true;
  }
}

}  // namespace

struct MessageDecoder::State {
  struct Message {
    const Schema* schema;
    const reflection::Object* object;
  };
  std::unique_ptr<Schema> schema;
  std::map<std::uint32_t, Message> messages;
};

MessageDecoder::MessageDecoder(std::unique_ptr<State> state) : state_(std::move(state)) {}
MessageDecoder::MessageDecoder(MessageDecoder&&) noexcept = default;
MessageDecoder& MessageDecoder::operator=(MessageDecoder&&) noexcept = default;
MessageDecoder::~MessageDecoder() = default;

Result<MessageDecoder> MessageDecoder::from_schema(std::span<const std::byte> schema) {
  const auto manifest = Manifest::decode(schema);
  if (!manifest) return fail(ErrorCode::corrupt, manifest.error());
  auto state = std::make_unique<State>();
  state->schema = LOCKSTEP_TRY(load_schema(manifest->schema()));
  for (const reflection::Object* object : *state->schema->root->objects())
    state->messages[name_id(object->name()->string_view())] = {state->schema.get(), object};
  return MessageDecoder(std::move(state));
}

std::string MessageDecoder::name(std::uint32_t message_type) const {
  const auto found = state_->messages.find(message_type);
  return found == state_->messages.end() ? std::string() : found->second.object->name()->str();
}

std::vector<std::string> MessageDecoder::names() const {
  std::vector<std::string> all;
  for (const auto& [id, message] : state_->messages) all.push_back(message.object->name()->str());
  std::ranges::sort(all);
  return all;
}

Result<std::string> MessageDecoder::json(std::uint32_t message_type, std::span<const std::byte> payload) const {
  const auto found = state_->messages.find(message_type);
  if (found == state_->messages.end())
    return fail(ErrorCode::incompatible,
                fmt::format("no message of type {:08x} in the journal's schema", message_type));
  const auto& [schema, object] = found->second;
  const std::string name = object->name()->str();
  const auto reject = [&] { return fail(ErrorCode::corrupt, fmt::format("the payload is not a {}", name)); };
  if (object->is_struct()) {
    if (payload.size() < static_cast<std::size_t>(object->bytesize())) return reject();
    return valid_json(struct_json(*schema->root, *object, as_u8(payload)));
  }
  if (payload.empty() || !flatbuffers::Verify(*schema->root, *object, as_u8(payload), payload.size())) return reject();
  std::string text;
  if (!schema->parser->SetRootType(name.c_str()) || !table_json(*schema->parser, as_u8(payload), text))
    return fail(ErrorCode::unsupported, fmt::format("FlatBuffers cannot print this {}", name));
  return valid_json(text);
}

/// FlatBuffers parses only tables, so a struct is wrapped in a single-field table.
Result<std::vector<std::byte>> MessageDecoder::encode(std::uint32_t message_type, const std::string& text) const {
  const auto found = state_->messages.find(message_type);
  if (found == state_->messages.end())
    return fail(ErrorCode::incompatible, fmt::format("no message of type {:08x} in the schema", message_type));
  const auto& [schema, object] = found->second;
  flatbuffers::Parser& parser = *schema->parser;
  const std::string name = object->name()->str();
  const std::string holder = fmt::format("holder_of_{:08x}", message_type);
  if (object->is_struct() && parser.LookupStruct(holder) == nullptr &&
      !parser.Parse(fmt::format("namespace ; table {} {{ it: {} (id: 0); }}", holder, name).c_str()))
    return fail(ErrorCode::unsupported, fmt::format("cannot encode {} from JSON: {}", name, parser.error_));
  const bool parsed =
      parser.SetRootType(object->is_struct() ? holder.c_str() : name.c_str()) &&
      parser.ParseJson(object->is_struct() ? fmt::format("{{\"it\": {}}}", text).c_str() : text.c_str());
  if (!parsed)
    return fail(ErrorCode::usage, fmt::format("cannot parse '{}' as {}: {}; expected fields: {}", text, name,
                                              parser.error_, field_names(*object)));
  const std::span bytes(parser.builder_.GetBufferPointer(), parser.builder_.GetSize());
  const auto* first = reinterpret_cast<const std::byte*>(bytes.data());
  std::size_t length = bytes.size();
  if (object->is_struct()) {
    constexpr flatbuffers::voffset_t first_field = 4;
    first = flatbuffers::GetRoot<flatbuffers::Table>(first)->GetStruct<const std::byte*>(first_field);
    length = static_cast<std::size_t>(object->bytesize());
    if (first == nullptr) return fail(ErrorCode::usage, fmt::format("'{}' is not a {}", text, name));
  }
  return std::vector(first, first + length);
}

}  // namespace lockstep
