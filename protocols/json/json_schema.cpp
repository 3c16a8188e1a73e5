// SPDX-License-Identifier: Apache-2.0
#include "protocols/json/json_schema.hpp"

#include <fmt/format.h>

#include "base/json_text.hpp"
#include "base/text.hpp"
#include "protocols/json/json_scalars.hpp"

namespace lockstep::fbs {
namespace {

using Json = nlohmann::json;

Json enum_schema(const Enum& enumeration) {
  Json schema{{"type", "string"}};
  if (enumeration.bit_flags) {
    schema["pattern"] = fmt::format("^(({0})( ({0}))*)?$", join(enumeration.values, "|", &Enum::Value::name));
    return schema;
  }
  for (const Enum::Value& value : enumeration.values) schema["enum"].push_back(value.name);
  return schema;
}

Json integer_schema(const Type& type) {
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
