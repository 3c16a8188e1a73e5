// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/example_request.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <vector>

#include "base/json_writer.hpp"
#include "base/text.hpp"
#include "protocols/http/openapi.hpp"

namespace lockstep {
namespace {

/// Returns the first real member of a FlatBuffers union. Member 0 is the placeholder NONE.
const fbs::Enum::Value& example_member(const fbs::Type& type) {
  return type.enumeration->values.at(type.enumeration->values.size() > 1 ? 1 : 0);
}

void write_example(JsonWriter& json, const fbs::Object& type, int depth);

void write_value(JsonWriter& json, const fbs::Type& type, int depth) {
  if (type.kind == fbs::Kind::union_value) return write_value(json, example_member(type).member, depth);
  if (type.object != nullptr) return write_example(json, *type.object, depth + 1);
  if (type.enumeration != nullptr && !type.enumeration->values.empty())
    return json.string(type.enumeration->values.front().name);
  if (type.kind == fbs::Kind::string) return json.string("example");
  if (type.time_kind == fbs::TimeKind::time) return json.string("2040-01-01T12:00:00Z");
  if (type.time_kind == fbs::TimeKind::duration) return json.string("PT1M");
  json.verbatim(type.kind == fbs::Kind::boolean ? "false" : "1");
}

/// Returns true for a string, and for a number whose default is zero.
bool is_plain_field(const fbs::Field& field) {
  const fbs::Kind kind = field.type.kind;
  if (field.is_vector || field.type.enumeration != nullptr || field.default_bits != 0 || field.default_real != 0)
    return false;
  return kind == fbs::Kind::signed_integer || kind == fbs::Kind::unsigned_integer || kind == fbs::Kind::real ||
         kind == fbs::Kind::string;
}

void write_field(JsonWriter& json, const fbs::Field& field, int depth) {
  if (field.type.kind == fbs::Kind::union_value) {
    json.key(field.name + "_type");
    if (field.is_vector)
      json.verbatim("[]");
    else
      json.string(example_member(field.type).name);
  }
  json.key(field.name);
  if (!field.is_vector && field.array_length == 0) return write_value(json, field.type, depth);
  json.begin_array();
  for (std::size_t i = 0; i < field.array_length; ++i) write_value(json, field.type, depth);
  json.end_array();
}

void write_example(JsonWriter& json, const fbs::Object& type, int depth) {
  if (depth > 16) return json.verbatim("{}");  // Stop the recursion if a table has a required field of its own type.
  const bool has_required = std::ranges::any_of(type.fields, &fbs::Field::required);
  json.begin_object();
  for (const fbs::Field& field : type.fields) {
    if (field.deprecated) continue;
    if (!type.type.is_inline() && !(has_required ? field.required : is_plain_field(field))) continue;
    // write_field() writes a union's NAME_type field with the union. That of a required vector is required too.
    const bool is_union_tag = std::ranges::any_of(type.fields, [&](const fbs::Field& other) {
      return other.type.kind == fbs::Kind::union_value && other.name + "_type" == field.name;
    });
    if (!is_union_tag) write_field(json, field, depth);
  }
  json.end_object();
}

}  // namespace

std::string example_json(const fbs::Object& type) {
  std::string text;
  JsonWriter json(text, spaced_json);
  write_example(json, type, 0);
  return text;
}

std::optional<ExampleRequest> example_request(const Application& application) {
  for (const bool must_create : {true, false}) {
    for (const ActorType& actor : application.actors()) {
      for (const Handler& handler : actor.handlers) {
        const fbs::Object* const type = application.message_types().find(handler.message_type);
        if (type == nullptr || !handler.is_accepted() || actor.is_link() || (must_create && !handler.creates)) continue;
        return ExampleRequest{
            fmt::format("/v1/{}/{}/{}", http::escape_segment(actor.name), actor.keys.example(), type->name),
            example_json(*type), handler.access == Access::users};
      }
    }
  }
  return std::nullopt;
}

}  // namespace lockstep
