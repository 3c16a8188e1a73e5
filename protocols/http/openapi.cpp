// SPDX-License-Identifier: Apache-2.0
#include "protocols/http/openapi.hpp"

#include <flatbuffers/reflection.h>
#include <fmt/format.h>
#include <nlohmann/json.hpp>

#include <algorithm>
#include <cctype>
#include <cstdint>
#include <string>
#include <vector>

#include "base/json_text.hpp"
#include "base/text.hpp"
#include "lockstep/detail/message_types.hpp"
#include "protocols/http/message_bodies.hpp"
#include "protocols/json/json_encoder.hpp"

namespace lockstep::fbs {

// Generates JSON Schema 2020-12 for messages as the HTTP interface encodes them (JsonStyle::web). Each "$ref" points
// into the `components` section of an OpenAPI document. Thread-safe.

[[nodiscard]] nlohmann::json schema_reference(const std::string& name);
[[nodiscard]] nlohmann::json json_schema(const Field& field);
[[nodiscard]] nlohmann::json json_schema(const Object& object);

namespace {

using Json = nlohmann::json;

Json enum_schema(const Enum& enumeration) {
  Json schema{{"type", "string"}};
  if (enumeration.bit_flags)
    schema["pattern"] = fmt::format("^(({0})( ({0}))*)?$", join(enumeration.values, "|", &Enum::Value::name));
  for (const Enum::Value& value : enumeration.values)
    schema[enumeration.bit_flags ? "x-flags" : "enum"].push_back(value.name);
  return schema;
}

Json integer_schema(const Type& type) {
  if (type.time_kind != TimeKind::none)
    return {{"type", "string"}, {"format", type.time_kind == TimeKind::time ? "date-time" : "duration"}};
  if (type.decimals != 0)
    return {{"type", "string"},
            {"format", "decimal"},
            {"pattern", fmt::format(R"(^[-+]?[0-9]+(\.[0-9]{{1,{}}})?$)", type.decimals)}};
  const IntegerRange range = range_of(type);
  if (type.bytes < 8)
    return {{"type", "integer"},
            {"format", range.max > INT32_MAX ? "int64" : "int32"},
            {"minimum", range.min},
            {"maximum", range.max}};
  return {{"type", "string"},
          {"format", range.min < 0 ? "int64" : "uint64"},
          {"pattern", range.min < 0 ? "^-?[0-9]+$" : "^[0-9]+$"}};
}

Json type_schema(const Type& type) {
  if (type.object != nullptr) return schema_reference(type.object->name);
  switch (type.kind) {
    case Kind::boolean:
      return {{"type", "boolean"}};
    case Kind::real:
      return {{"type", "number"}, {"format", type.bytes == sizeof(float) ? "float" : "double"}};
    case Kind::string:
      return {{"type", "string"}};
    case Kind::flexbuffer:
      return {{"description", "Any JSON value."}};
    case Kind::union_value: {
      Json schema;
      for (const Enum::Value& value : type.enumeration->values)
        schema["anyOf"].push_back(value.bits == 0 ? Json{{"type", "null"}} : type_schema(value.member));
      return schema;
    }
    default:
      return type.enumeration != nullptr ? enum_schema(*type.enumeration) : integer_schema(type);
  }
}

}  // namespace

Json schema_reference(const std::string& name) {
  return {{"$ref", "#/components/schemas/" + name}};
}

Json json_schema(const Field& field) {
  if (field.is_vector && is_plain_byte(field.type))
    return {{"type", "string"}, {"format", "byte"}, {"contentEncoding", "base64"}};
  Json schema = type_schema(field.type);
  if (field.is_vector || field.array_length != 0) schema = {{"type", "array"}, {"items", schema}};
  if (field.array_length != 0) schema["minItems"] = schema["maxItems"] = field.array_length;
  if (!field.has_default) return schema;
  // Omit a default whose JSON type differs from the field's. For example, NaN is printed as a string, not as a number.
  const Json value = parse_json(default_to_json(field));
  if (value.is_string() == (schema["type"] == "string")) schema["default"] = value;
  return schema;
}

Json json_schema(const Object& object) {
  Json schema{{"type", "object"}, {"properties", Json::object()}, {"additionalProperties", false}};
  for (const Field& field : object.fields) {
    if (field.deprecated) continue;
    schema["properties"][field.name] = json_schema(field);
    if (field.required || object.type.is_inline()) schema["required"].push_back(field.name);
  }
  return schema;
}

}  // namespace lockstep::fbs

namespace lockstep::http {
namespace {

using Json = nlohmann::json;

/// The parts of the OpenAPI document that are the same for all applications. The schema names defined here contain a
/// hyphen, so they cannot collide with message names.
constexpr std::string_view common_parts = R"json({
"openapi": "3.1.0",
"servers": [{"url": "/"}],
"security": [{}, {"token": []}],
"paths": {"/v1": {"get": {"operationId": "node", "summary": "Describe the node and its cluster", "responses": {
  "200": {"description": "The node and the members that it knows.", "content": {"application/json": {"schema": {
    "type": "object", "required": ["release", "cluster", "idempotency_window_ms", "leader", "members"], "properties": {
      "release": {"type": "integer"},
      "cluster": {"type": ["string", "null"], "description": "The cluster's tag. Null until a new member has joined."},
      "idempotency_window_ms": {"type": "integer"},
      "leader": {"type": ["string", "null"]},
      "members": {"type": "array", "items": {"type": "string"}}}}}}},
  "default": {"$ref": "#/components/responses/Error"}}}}},
"components": {
  "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
  "parameters": {
    "idempotency": {"name": "Idempotency-Key", "in": "header",
      "schema": {"type": "string", "minLength": 1, "maxLength": 255},
      "description": "A retry with the same key gets the first reply, within idempotency_window_ms."},
    "read": {"name": "Lockstep-Read", "in": "header", "schema": {"type": "string", "enum": ["linearizable", "stale"]},
      "description": "The value stale lets any member reply from its own state."},
    "redirect": {"name": "Lockstep-Redirect", "in": "header", "schema": {"type": "string", "enum": ["no"]},
      "description": "Makes a follower respond with status 503 instead of 307."},
    "cluster": {"name": "Lockstep-Cluster", "in": "header", "schema": {"type": "string", "pattern": "^[0-9a-f]{16}$"},
      "description": "The cluster's tag from GET /v1. A node of another cluster responds with status 421."},
    "from": {"name": "from", "in": "query", "schema": {"type": "string", "default": "end"},
      "description": "A stream position, oldest or end."},
    "resume": {"name": "Last-Event-ID", "in": "header", "schema": {"type": "string"},
      "description": "The last id that was received. Overrides from."}},
  "headers": {
    "seq": {"schema": {"type": "integer", "format": "int64", "minimum": 1},
      "description": "The sequence number of a journaled request. A retry gets that of the attempt that ran."}},
  "responses": {
    "Reply": {"description": "The actor's reply. Its type is null if the actor did not reply.",
      "headers": {"Lockstep-Seq": {"$ref": "#/components/headers/seq"}},
      "content": {"application/json": {"schema": {"$ref": "#/components/schemas/lockstep-Reply"}}}},
    "Error": {"description": "A failure, or a redirect to the leader.",
      "headers": {"Lockstep-Seq": {"$ref": "#/components/headers/seq"}},
      "content": {"application/json": {"schema": {"$ref": "#/components/schemas/lockstep-Error"}}}}},
  "schemas": {
    "lockstep-Reply": {"oneOf": [{"type": "object", "required": ["type", "body"],
      "properties": {"type": {"type": "null"}, "body": {"type": "null"}}}]},
    "lockstep-Error": {"type": "object", "required": ["error"], "properties": {"error": {
      "type": "object", "required": ["code", "message", "executed"], "properties": {
        "code": {"type": "string"},
        "message": {"type": "string"},
        "executed": {"type": "string", "enum": ["no", "yes", "unknown"],
          "description": "Whether this attempt took effect."},
        "field": {"type": "string", "description": "The invalid field or header."},
        "trap": {"type": "string", "description": "Why the handler failed."},
        "refusal": {"type": "object", "description": "The type and body of the actor's error."},
        "retry_after_ms": {"type": "integer", "description": "The time to wait after the code rate_limited."},
        "leader": {"type": "string", "description": "The URL of the leader."}}}}}}}
})json";

Json component(const std::string& path) {
  return {{"$ref", "#/components/" + path}};
}

/// Returns the JSON schema of the {"type", "body"} object that wraps a reply or event of message type `name`.
Json tagged_schema(const std::string& name) {
  return {{"type", "object"},
          {"required", Json::array({"type", "body"})},
          {"properties", {{"type", {{"type", "string"}, {"const", name}}}, {"body", fbs::schema_reference(name)}}}};
}

/// Returns a regular expression for the decimal numbers from `first` to `last`. Each of its alternatives covers the
/// largest aligned block of numbers that starts at the first one left.
std::string decimal_range_pattern(std::uint64_t first, std::uint64_t last) {
  std::vector<std::string> blocks;
  for (std::uint64_t at = first;;) {
    std::uint64_t step = 1;
    int free_digits = 0;
    while (step <= (last - at) / 10 && at % (step * 10) == 0) {
      step *= 10;
      ++free_digits;
    }

    const std::uint64_t digit = at / step % 10;
    const std::uint64_t later_steps = std::min(9 - digit, (last - at - (step - 1)) / step);
    const std::string prefix = at / step < 10 ? "" : std::to_string(at / step / 10);
    std::string block = fmt::format("{}[{}-{}]", prefix, digit, digit + later_steps);
    if (free_digits != 0) block += fmt::format("[0-9]{{{}}}", free_digits);
    if (at == 0 && free_digits != 0) blocks.push_back(fmt::format("[0-9]{{1,{}}}", free_digits));
    blocks.push_back(block);

    const std::uint64_t block_last = at + later_steps * step + (step - 1);
    if (block_last == last) return fmt::format("^0*({})$", join(blocks, "|"));
    at = block_last + 1;
  }
}

/// An integer is a string if JavaScript would round it, so only a pattern can state its range.
Json key_schema(const KeyRule& keys) {
  constexpr std::uint64_t max_safe_integer = (std::uint64_t{1} << 53U) - 1;
  if (keys.kind == KeyRule::Kind::string) return {{"type", "string"}, {"minLength", 1}, {"maxLength", keys.max_bytes}};
  if (keys.kind == KeyRule::Kind::uuid) return {{"type", "string"}, {"format", "uuid"}};
  if (keys.last <= max_safe_integer)
    return {{"type", "integer"}, {"format", "int64"}, {"minimum", keys.first}, {"maximum", keys.last}};
  return {{"type", "string"}, {"format", "uint64"}, {"pattern", decimal_range_pattern(keys.first, keys.last)}};
}

Json operation(const ActorType& actor, std::string_view verb, std::string_view name, Access access,
               std::initializer_list<std::string> parameters) {
  constexpr std::string_view access_names[] = {"none", "services", "owner", "users"};
  Json made{{"operationId", fmt::format("{}-{}-{}", verb, escape_segment(actor.name), name)},
            {"summary", std::string(name)},
            {"description", fmt::format("Open to {}. Any other client gets status 403.", access_text(access))},
            {"x-lockstep-access", std::string(access_names[std::to_underlying(access)])},
            {"tags", Json::array({actor.name})},
            {"responses", {{"200", component("responses/Reply")}, {"default", component("responses/Error")}}}};
  made["parameters"].push_back({{"name", "key"},
                                {"in", "path"},
                                {"required", true},
                                {"description", fmt::format("The actor's key: {}.", actor.keys.describe())},
                                {"schema", key_schema(actor.keys)}});
  for (const std::string& parameter : parameters) made["parameters"].push_back(component("parameters/" + parameter));
  made["parameters"].push_back(component("parameters/cluster"));
  return made;
}

/// Replaces the responses of an operation by those that the actor has declared, if any.
void declare_replies(Json& operation, const Handler& handler, const fbs::MessageTypes& types) {
  const auto response = [](const char* description, const Json& schema) {
    return Json{{"description", description},
                {"headers", {{"Lockstep-Seq", component("headers/seq")}}},
                {"content", {{"application/json", {{"schema", schema}}}}}};
  };
  const auto object = [](const Json& properties) {
    Json schema{{"type", "object"}, {"properties", properties}};
    for (const auto& each : properties.items()) schema["required"].push_back(each.key());
    return schema;
  };
  Json replies, refusals;
  for (const DeclaredReply& each : handler.replies) {
    if (each.message_type == 0)
      replies["oneOf"].push_back(object({{"type", {{"type", "null"}}}, {"body", {{"type", "null"}}}}));
    else if (types.find(each.message_type) != nullptr)
      (each.is_refusal ? refusals : replies)["oneOf"].push_back(tagged_schema(each.message_name));
  }
  if (!replies.is_null()) operation["responses"]["200"] = response("The actor's reply.", replies);
  if (refusals.is_null()) return;
  const Json text{{"type", "string"}};
  const Json error = object({{"code", text}, {"message", text}, {"executed", text}, {"refusal", refusals}});
  operation["responses"]["409"] =
      response("The actor refused the request, and nothing changed.", object({{"error", error}}));
}

Json message_path(const ActorType& actor, const Handler& handler, const fbs::MessageTypes& types) {
  const fbs::Object& type = *types.find(handler.message_type);
  const bool is_query = handler.is_query();
  Json path;
  path["post"] = operation(actor, is_query ? "query" : "send", type.name, handler.access,
                           {is_query ? "read" : "idempotency", "redirect"});
  path["post"]["requestBody"]["required"] = !type.fields.empty();
  path["post"]["requestBody"]["content"]["application/json"]["schema"] = fbs::schema_reference(type.name);
  declare_replies(path["post"], handler, types);
  if (!is_query) return path;
  path["get"] = operation(actor, "get", type.name, handler.access, {"read", "redirect"});
  declare_replies(path["get"], handler, types);
  for (const fbs::Field& field : type.fields) {
    if (field.deprecated) continue;
    Json parameter{{"name", field.name}, {"in", "query"}, {"required", field.required || type.type.is_inline()}};
    (is_json_parameter(field) ? parameter["content"]["application/json"] : parameter)["schema"] =
        fbs::json_schema(field);
    path["get"]["parameters"].push_back(parameter);
  }
  return path;
}

Json stream_path(const ActorType& actor, const StreamType& stream, const fbs::MessageTypes& types) {
  Json get = operation(actor, "subscribe", stream.name, stream.access, {"from", "resume"});
  Json& response = get["responses"]["200"];
  response = {{"description",
               "Server-sent events. The schema describes the data of each unnamed event. The events named start, gap "
               "and reset carry a position."}};
  for (const auto& event : stream.events)
    if (const fbs::Object* const type = types.find(event.id))
      response["content"]["text/event-stream"]["schema"]["oneOf"].push_back(tagged_schema(type->name));
  return {{"get", get}};
}

/// Sets the "title" of each enum and union tag in `schemas` to its qualified name, which only the binary schema has.
void name_enums(Json& schemas, std::span<const std::byte> binary_schema) {
  const std::vector aligned(binary_schema.begin(), binary_schema.end());
  const reflection::Schema& declared = *reflection::GetSchema(aligned.data());
  for (const reflection::Object* object : *declared.objects()) {
    if (!schemas.contains(object->name()->str())) continue;
    Json& properties = schemas.at(object->name()->str()).at("properties");
    for (const reflection::Field* field : *object->fields()) {
      const auto property = properties.find(field->name()->str());
      if (property == properties.end()) continue;
      Json& element = property->contains("items") ? property->at("items") : *property;
      const bool is_enum = element.contains("enum") || element.contains("x-flags");
      const auto index = static_cast<flatbuffers::uoffset_t>(field->type()->index());
      if (is_enum && index < declared.enums()->size()) element["title"] = declared.enums()->Get(index)->name()->str();
    }
  }
}

}  // namespace

std::string escape_segment(std::string_view name) {
  std::string escaped;
  for (const char c : name) {
    const auto byte = static_cast<unsigned char>(c);
    escaped += std::isalnum(byte) != 0 || std::string_view("-._~").contains(c) ? std::string(1, c)
                                                                               : fmt::format("%{:02X}", byte);
  }
  return escaped;
}

std::string openapi_document(const Application& application) {
  const fbs::MessageTypes& types = application.message_types();
  Json document = parse_json(common_parts);
  document["info"] = {{"title", join(application.actors(), ", ", &ActorType::name)},
                      {"version", std::to_string(application.release())}};
  Json& schemas = document["components"]["schemas"];
  // A request that has no ReplyTo can get a reply of any type.
  for (const std::string& name : types.names()) {
    if (name.starts_with("lockstep.link.")) continue;
    schemas[name] = fbs::json_schema(*types.find(name_id(name)));
    schemas["lockstep-Reply"]["oneOf"].push_back(tagged_schema(name));
  }
  for (const std::span<const std::byte> binary_schema : application.message_schemas())
    name_enums(schemas, binary_schema);
  for (const ActorType& actor : application.actors()) {
    if (actor.is_link()) continue;  // Only the relay uses it.
    const std::string prefix = fmt::format("/v1/{}/{{key}}/", escape_segment(actor.name));
    for (const Handler& handler : actor.handlers)
      if (const fbs::Object* const type = types.find(handler.message_type); type != nullptr && handler.is_accepted())
        document["paths"][prefix + type->name] = message_path(actor, handler, types);
    for (const StreamType& stream : actor.streams)
      if (stream.is_public())
        document["paths"][prefix + "streams/" + escape_segment(stream.name)] = stream_path(actor, stream, types);
  }
  return json_text(document);
}

}  // namespace lockstep::http
