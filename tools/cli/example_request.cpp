// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/example_request.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <vector>

#include "base/text.hpp"
#include "protocols/http/openapi.hpp"

namespace lockstep {
namespace {

/// Returns the first real member of a FlatBuffers union. Member 0 is the placeholder NONE.
const fbs::Enum::Value& example_member(const fbs::Type& type) {
  return type.enumeration->values.at(type.enumeration->values.size() > 1 ? 1 : 0);
}

std::string example_value(const fbs::Type& type, int depth) {
  if (type.kind == fbs::Kind::union_value) return example_value(example_member(type).member, depth);
  if (type.object != nullptr) return example_json(*type.object, depth + 1);
  if (type.enumeration != nullptr && !type.enumeration->values.empty())
    return fmt::format(R"("{}")", type.enumeration->values.front().name);
  if (type.kind == fbs::Kind::boolean) return "false";
  return type.kind == fbs::Kind::string ? R"("example")" : "1";
}

/// Returns true for a string, and for a number whose default is zero.
bool is_plain_field(const fbs::Field& field) {
  const fbs::Kind kind = field.type.kind;
  if (field.is_vector || field.type.enumeration != nullptr || field.default_bits != 0 || field.default_real != 0)
    return false;
  return kind == fbs::Kind::signed_integer || kind == fbs::Kind::unsigned_integer || kind == fbs::Kind::real ||
         kind == fbs::Kind::string;
}

}  // namespace

std::string example_json(const fbs::Object& type, int depth) {
  if (depth > 16) return "{}";  // Stop the recursion if a table has a required field of its own type.
  const bool has_required = std::ranges::any_of(type.fields, &fbs::Field::required);
  std::vector<std::string> members;
  for (const fbs::Field& field : type.fields) {
    if (field.deprecated) continue;
    if (!type.type.is_inline() && !(has_required ? field.required : is_plain_field(field))) continue;
    if (field.type.kind == fbs::Kind::union_value) {
      const std::string tag = fmt::format(R"("{}")", example_member(field.type).name);
      members.push_back(fmt::format(R"("{}_type": {})", field.name, field.is_vector ? "[]" : tag));
    }
    // Skip a union's NAME_type field, because the code above already writes it together with the union. It gets this
    // far for a required vector of unions, whose NAME_type field is also required.
    if (std::ranges::any_of(type.fields, [&](const fbs::Field& other) {
          return other.type.kind == fbs::Kind::union_value && other.name + "_type" == field.name;
        }))
      continue;
    std::string value = field.is_vector ? "[]" : example_value(field.type, depth);
    if (field.array_length != 0) value = fmt::format("[{}]", join(std::vector(field.array_length, value), ", "));
    members.push_back(fmt::format(R"("{}": {})", field.name, value));
  }
  return fmt::format("{{{}}}", join(members, ", "));
}

std::optional<ExampleRequest> example_request(const Application& application) {
  for (const bool must_create : {true, false}) {
    for (const ActorType& actor : application.actors()) {
      for (const Handler& handler : actor.handlers) {
        const fbs::Object* const type = application.message_types().find(handler.message_type);
        if (type == nullptr || !handler.from_clients || (must_create && !handler.creates)) continue;
        return ExampleRequest{
            fmt::format("/v1/{}/{}/{}", http::escape_segment(actor.name), actor.keys.example(), type->name),
            example_json(*type)};
      }
    }
  }
  return std::nullopt;
}

}  // namespace lockstep
