// SPDX-License-Identifier: Apache-2.0
#include <flatbuffers/flexbuffers.h>
#include <fmt/format.h>
#include <openssl/evp.h>

#include <algorithm>
#include <bit>
#include <cmath>
#include <map>
#include <sstream>

#include "base/join.hpp"
#include "base/json_text.hpp"
#include "lockstep/detail/flat_writer.hpp"
#include "lockstep/detail/message.hpp"
#include "lockstep/detail/message_verifier.hpp"
#include "replay/message_json.hpp"

namespace lockstep::fbs {
namespace {

/// A JSON value and its location in the input.
struct Input {
  const nlohmann::json& json;
  std::string path;
  unsigned depth = 0;

  /// Returns a member of an object. A missing member is null.
  Input operator[](const std::string& name) const {
    static const nlohmann::json null;
    return {json.contains(name) ? json[name] : null, path + "." + name, depth + 1};
  }
  Input operator[](std::size_t index) const { return {json[index], fmt::format("{}[{}]", path, index), depth + 1}; }
  /// Bounds the recursion. Each table adds at most two levels of JSON.
  [[nodiscard]] bool is_too_deep() const { return depth > 2 * max_message_depth; }
  [[nodiscard]] std::unexpected<Error> error(std::string_view problem) const {
    return fail(ErrorCode::usage, fmt::format("{} {}", path, problem));
  }
};

Result<std::string> parse_base64(const Input& in) {
  if (!in.json.is_string()) return in.error("must be a base64 string");
  const auto text = in.json.get<std::string>();
  std::string bytes(text.size(), '\0');
  const int length =
      EVP_DecodeBlock(reinterpret_cast<unsigned char*>(bytes.data()),
                      reinterpret_cast<const unsigned char*>(text.data()), static_cast<int>(text.size()));
  const int padding = text.ends_with("==") ? 2 : text.ends_with('=') ? 1 : 0;
  if (length < padding || std::ranges::count(text, '=') != padding) return in.error("must be a base64 string");
  return bytes.substr(0, static_cast<std::size_t>(length - padding));
}

Result<std::string> parse_string(const Input& in) {
  if (in.json.is_string()) return in.json.get<std::string>();
  if (in.json.size() == 1 && in.json.contains("base64")) return parse_base64(in["base64"]);
  return in.error("must be a string");
}

Result<std::uint64_t> parse_enum(const Enum& enumeration, const Input& in) {
  std::istringstream names(in.json.get<std::string>());
  std::uint64_t bits = 0;
  std::size_t count = 0;
  bool known = true;
  for (std::string name; known && names >> name; ++count) {
    const auto found = std::ranges::find(enumeration.values, name, &Enum::Value::name);
    known = found != enumeration.values.end();
    if (known) bits |= found->bits;
  }
  if (known && (count == 1 || enumeration.bit_flags)) return bits;
  return in.error("must be one of " + join(enumeration.values, ", ", &Enum::Value::name));
}

/// Returns the sign-extended bits of an integer, bool or enum.
Result<std::uint64_t> parse_integer(const Type& type, const Input& in) {
  if (type.kind == Kind::boolean && in.json.is_boolean()) return in.json.get<bool>() ? 1U : 0U;
  if (type.enumeration != nullptr && in.json.is_string()) return parse_enum(*type.enumeration, in);
  const bool is_signed = type.kind == Kind::signed_integer;
  const std::uint64_t max = UINT64_MAX >> (64 - 8 * type.bytes + (is_signed ? 1 : 0));
  const std::int64_t min = is_signed ? -static_cast<std::int64_t>(max) - 1 : 0;
  if (in.json.is_number_unsigned() ? in.json.get<std::uint64_t>() <= max
                                   : in.json.is_number_integer() && in.json.get<std::int64_t>() >= min)
    return in.json.get<std::uint64_t>();
  if (type.kind == Kind::boolean) return in.error("must be true or false");
  return in.error(fmt::format("must be an integer from {} to {}", min, max));
}

template <class Real>
Result<Real> parse_real(const Input& in) {
  if (in.json.is_number() && std::isfinite(in.json.get<Real>())) return in.json.get<Real>();
  for (const char* name : {"nan", "-nan", "inf", "-inf"}) {
    if (in.json == name) return static_cast<Real>(std::strtod(name, nullptr));
  }
  return in.error(fmt::format("must be a {}-bit floating-point number", 8 * sizeof(Real)));
}

Result<void> check_members(const Object& object, const Input& in) {
  const auto error = [&](const std::string& problem) {
    std::string names;
    for (const Field& field : object.fields) {
      if (!field.deprecated) names += (names.empty() ? "" : ", ") + field.name;
    }
    return in.error(fmt::format("{}; expected fields: {}", problem, names.empty() ? "none" : names));
  };
  if (!in.json.is_object()) return error("must be a valid JSON object");
  for (const auto& member : in.json.items()) {
    if (std::ranges::find(object.fields, member.key(), &Field::name) == object.fields.end())
      return error(fmt::format("has no field '{}'", member.key()));
  }
  return {};
}

Result<std::string> parse_struct(const Object& object, const Input& in);

/// Returns the bytes of a scalar or struct.
Result<std::string> parse_inline(const Type& type, const Input& in) {
  if (type.kind == Kind::structure) return parse_struct(*type.object, in);
  const auto bytes_of = [&](auto value) { return std::string(reinterpret_cast<const char*>(&value), type.bytes); };
  if (type.kind != Kind::real) return bytes_of(LOCKSTEP_TRY(parse_integer(type, in)));
  if (type.bytes == sizeof(float)) return bytes_of(LOCKSTEP_TRY(parse_real<float>(in)));
  return bytes_of(LOCKSTEP_TRY(parse_real<double>(in)));
}

Result<std::string> parse_struct(const Object& object, const Input& in) {
  LOCKSTEP_TRY(check_members(object, in));
  std::string bytes;
  for (const Field& field : object.fields) {
    const Input member = in[field.name];
    bytes.resize(field.offset);
    if (field.array_length == 0) {
      bytes += LOCKSTEP_TRY(parse_inline(field.type, member));
    } else if (!member.json.is_array() || member.json.size() != field.array_length) {
      return member.error(fmt::format("must be an array of {} elements", field.array_length));
    }
    for (std::size_t i = 0; i < field.array_length; ++i) bytes += LOCKSTEP_TRY(parse_inline(field.type, member[i]));
  }
  bytes.resize(object.type.bytes);
  return bytes;
}

Result<void> write_flex(flexbuffers::Builder& builder, const Input& in) {
  if (in.is_too_deep()) return in.error("is nested too deeply");
  if (in.json.is_object()) {
    const std::size_t start = builder.StartMap();
    for (const auto& member : in.json.items()) {
      if (member.key().contains('\0')) return in.error("must not have a key that contains NUL");
      builder.Key(member.key());
      LOCKSTEP_TRY(write_flex(builder, in[member.key()]));
    }
    builder.EndMap(start);
  } else if (in.json.is_array()) {
    const std::size_t start = builder.StartVector();
    for (std::size_t i = 0; i < in.json.size(); ++i) LOCKSTEP_TRY(write_flex(builder, in[i]));
    builder.EndVector(start, false, false);
  } else if (in.json.is_string()) {
    builder.String(in.json.get<std::string>());
  } else if (in.json.is_number_float()) {
    builder.Double(in.json.get<double>());
  } else if (in.json.is_number_unsigned() && in.json.get<std::uint64_t>() > INT64_MAX) {
    builder.UInt(in.json.get<std::uint64_t>());
  } else if (in.json.is_number()) {
    builder.Int(in.json.get<std::int64_t>());
  } else if (in.json.is_boolean()) {
    builder.Bool(in.json.get<bool>());
  } else {
    builder.Null();
  }
  return {};
}

/// Returns a value that orders a vector element by its `key` field. All elements without such a field are equal.
Result<nlohmann::json> sort_key(const Type& element, const Input& in) {
  if (element.object == nullptr) return nlohmann::json();
  const auto key = std::ranges::find(element.object->fields, true, &Field::key);
  if (key == element.object->fields.end()) return nlohmann::json();
  const Input value = in[key->name];
  if (key->type.kind == Kind::string) return nlohmann::json(LOCKSTEP_TRY(parse_string(value)));
  if (value.json.is_null()) return nlohmann::json(key->default_value);
  if (key->type.enumeration == nullptr)
    return value.json.is_boolean() ? nlohmann::json(+value.json.get<bool>()) : value.json;
  return nlohmann::json(static_cast<std::int64_t>(LOCKSTEP_TRY(parse_integer(key->type, value))));
}

class JsonEncoder {
 public:
  Result<std::string> encode(const Object& object, const Input& in) {
    if (in.json.contains("$raw")) return parse_base64(in["$raw"]);
    if (object.type.is_inline()) return parse_struct(object, in);
    writer_.Finish(flatbuffers::Offset<void>(LOCKSTEP_TRY(write_table(object, in))));
    return std::string(reinterpret_cast<const char*>(writer_.GetBufferPointer()), writer_.GetSize());
  }

 private:
  Result<Position> write_object(const Type& type, const Input& in) {
    if (type.kind == Kind::string) return writer_.write_string(LOCKSTEP_TRY(parse_string(in)));
    if (type.kind == Kind::table) return write_table(*type.object, in);
    if (type.kind == Kind::flexbuffer) {
      flexbuffers::Builder builder;
      LOCKSTEP_TRY(write_flex(builder, in));
      builder.Finish();
      return writer_.write_vector(builder.GetBuffer().data(), builder.GetSize(), 1);
    }
    if (type.kind == Kind::nested_buffer) {
      Result<Position> root;
      const Position vector = writer_.write_nested([&] {
        root = write_object(type.object->type, in);
        return root.value_or(0U);
      });
      return root ? vector : root;
    }
    const std::string bytes = LOCKSTEP_TRY(parse_inline(type, in));
    return writer_.write_inline(bytes.data(), bytes.size(), type.alignment);
  }

  Result<Position> write_union(const Type& type, const Input& in, const Input& tag) {
    if (tag.json.is_null()) return tag.error("is required");
    const Type tag_type{.kind = Kind::unsigned_integer, .bytes = 1, .enumeration = type.enumeration};
    const Type* const member = type.enumeration->member(LOCKSTEP_TRY(parse_integer(tag_type, tag)));
    if (member != nullptr) return write_object(*member, in);
    if (in.json.is_null()) return 0U;
    return tag.error("must name a member of the union");
  }

  Result<Position> write_unions(const Type& type, const Input& in, const Input& tags) {
    if (!tags.json.is_array() || tags.json.size() != in.json.size())
      return tags.error("must be an array with one type for each value");
    std::vector<Position> objects;
    for (std::size_t i = 0; i < in.json.size(); ++i) objects.push_back(LOCKSTEP_TRY(write_union(type, in[i], tags[i])));
    return writer_.write_offsets(objects);
  }

  Result<Position> write_vector(const Type& type, const Input& in) {
    std::multimap<nlohmann::json, std::size_t> order;
    for (std::size_t i = 0; i < in.json.size(); ++i) order.emplace(LOCKSTEP_TRY(sort_key(type, in[i])), i);
    if (type.is_inline()) {
      std::string bytes;
      for (const auto& [key, i] : order) bytes += LOCKSTEP_TRY(parse_inline(type, in[i]));
      return writer_.write_vector(bytes.data(), order.size(), type.bytes);
    }
    std::vector<Position> objects;
    for (const auto& [key, i] : order) objects.push_back(LOCKSTEP_TRY(write_object(type, in[i])));
    return writer_.write_offsets(objects);
  }

  /// Writes the object that a field refers to. Returns 0 if the field is absent or inline.
  Result<Position> write_child(const Object& object, std::size_t id, const Input& parent) {
    const Field& field = object.fields[id];
    const Input in = parent[field.name];
    // In a FlexBuffer, null is a value.
    if (field.type.kind == Kind::flexbuffer ? !parent.json.contains(field.name) : in.json.is_null()) {
      if (field.required) return in.error("is required");
      return 0U;
    }
    if (field.is_vector && !in.json.is_array()) return in.error("must be an array");
    if (field.type.kind == Kind::union_value) {
      const Input tag = parent[object.fields[id - 1].name];
      return field.is_vector ? write_unions(field.type, in, tag) : write_union(field.type, in, tag);
    }
    if (field.is_vector) return write_vector(field.type, in);
    return field.type.is_inline() ? 0U : write_object(field.type, in);
  }

  Result<Position> write_table(const Object& object, const Input& in) {
    if (in.is_too_deep()) return in.error("is nested too deeply");
    LOCKSTEP_TRY(check_members(object, in));
    std::vector<Position> children;
    for (std::size_t id = 0; id < object.fields.size(); ++id)
      children.push_back(LOCKSTEP_TRY(write_child(object, id, in)));
    const Position start = writer_.StartTable();
    for (std::size_t id = 0; id < object.fields.size(); ++id) {
      const Field& field = object.fields[id];
      if (children[id] != 0) {
        writer_.add_offset(id, children[id]);
      } else if (const Input member = in[field.name]; !member.json.is_null()) {
        const std::string bytes = LOCKSTEP_TRY(parse_inline(field.type, member));
        writer_.add_inline(id, bytes.data(), bytes.size(), field.type.alignment);
      }
    }
    return writer_.EndTable(start);
  }

  FlatWriter writer_;
};

}  // namespace

Result<std::vector<std::byte>> message_from_json(const Object& type, std::string_view text) {
  const nlohmann::json json = parse_json(text);
  const Input in{json, type.name};
  const std::string encoded = LOCKSTEP_TRY(JsonEncoder().encode(type, in));
  const auto payload = std::as_bytes(std::span(encoded));
  if (!verify_message(type, payload)) return in.error("is malformed or nested too deeply");
  return std::vector(payload.begin(), payload.end());
}

}  // namespace lockstep::fbs
