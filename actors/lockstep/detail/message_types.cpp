// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/message_types.hpp"

#include <flatbuffers/reflection.h>

#include <algorithm>
#include <bit>
#include <optional>

#include "lockstep/detail/base_type.hpp"
#include "lockstep/detail/flat_view.hpp"
#include "lockstep/detail/message.hpp"

namespace lockstep::fbs {
namespace {

const reflection::KeyValue* attribute(const auto& declaration, const char* name) {
  if (declaration.attributes() == nullptr) return nullptr;
  // LookupByKey() causes a false -Wstringop-overread warning with g++ 14.
  for (const reflection::KeyValue* entry : *declaration.attributes())
    if (flatbuffers::GetStringView(entry->key()) == name) return entry;
  return nullptr;
}

Kind scalar_kind(reflection::BaseType base) {
  using enum reflection::BaseType;
  if (base == Bool) return Kind::boolean;
  if (base == Float || base == Double) return Kind::real;
  return base == Byte || base == Short || base == Int || base == Long ? Kind::signed_integer : Kind::unsigned_integer;
}

/// Checks that a struct's fields lie inside it without overlap, and that it does not contain itself.
bool is_valid_struct(const Object& object, unsigned depth) {
  std::uint64_t end = 0;
  for (const Field& field : object.fields) {
    if (!field.type.is_inline() || field.is_vector || field.offset < end) return false;
    end = field.offset + std::uint64_t{field.type.bytes} * std::max(field.array_length, 1U);
    if (end > object.type.bytes || depth == max_message_depth) return false;
    if (field.type.object != nullptr && !is_valid_struct(*field.type.object, depth + 1)) return false;
  }
  return end != 0 && std::has_single_bit(object.type.alignment);
}

/// Checks that a table has no arrays and that a tag field precedes each union.
bool is_valid_table(const Object& object) {
  const Field* previous = nullptr;
  for (const Field& field : object.fields) {
    const bool has_tag = previous != nullptr && previous->type.kind == Kind::unsigned_integer &&
                         previous->type.bytes == 1 && previous->is_vector == field.is_vector;
    if (field.array_length != 0 || (field.type.kind == Kind::union_value && !has_tag)) return false;
    previous = &field;
  }
  return true;
}

/// Returns true if the verifier that flatc generates is sufficient for `object`. That verifier does not detect a small
/// message that expands to a huge one by referring to the same data many times (see max_message_expansion). A table
/// with only a few scalars, structs and strings cannot expand that much.
bool has_simple_fields(const Object& object) {
  return object.fields.size() <= max_message_expansion / 2 &&
         std::ranges::all_of(object.fields, [](const Field& field) {
           return (field.type.is_inline() || field.type.kind == Kind::string) && !field.is_vector && !field.deprecated;
         });
}

/// Returns the qualified name of a field that has a 64-bit offset, if there is one.
std::optional<std::string> find_64_bit_offset(const reflection::Schema& schema) {
  for (const reflection::Object* object : *schema.objects()) {
    for (const reflection::Field* field : *object->fields()) {
      if (attribute(*field, "offset64") != nullptr || attribute(*field, "vector64") != nullptr)
        return object->name()->str() + "." + field->name()->str();
    }
  }
  return std::nullopt;
}

/// Fills in one Object or Enum for each declaration of a schema. Methods return false or nullopt for an invalid schema.
class SchemaLoader {
 public:
  SchemaLoader(std::span<Object> objects, std::span<Enum> enums) : objects_(objects), enums_(enums) {}

  bool load_schema(const reflection::Schema& schema) {
    for (unsigned i = 0; i < objects_.size(); ++i) declare(*schema.objects()->Get(i), objects_[i]);
    for (unsigned i = 0; i < enums_.size(); ++i) {
      if (!load_enum(*schema.enums()->Get(i), enums_[i])) return false;
    }
    for (unsigned i = 0; i < objects_.size(); ++i) {
      for (const reflection::Field* field : *schema.objects()->Get(i)->fields()) {
        if (!load_field(*field, objects_[i])) return false;
      }
      objects_[i].is_simple = has_simple_fields(objects_[i]);
    }
    return std::ranges::all_of(objects_, [](const Object& object) {
      return object.type.is_inline() ? is_valid_struct(object, 0) : is_valid_table(object);
    });
  }

 private:
  static void declare(const reflection::Object& from, Object& object) {
    object.name = from.name()->str();
    object.fields.resize(from.fields()->size());
    object.type = {.kind = from.is_struct() ? Kind::structure : Kind::table, .object = &object};
    if (!from.is_struct()) return;
    object.type.bytes = static_cast<std::uint32_t>(from.bytesize());
    object.type.alignment = std::min<std::uint32_t>(static_cast<std::uint32_t>(from.minalign()), max_alignment);
  }

  bool load_enum(const reflection::Enum& from, Enum& enumeration) const {
    enumeration.bit_flags = attribute(from, "bit_flags") != nullptr;
    for (const reflection::EnumVal* value : *from.values()) {
      std::optional<Type> member = Type{};
      if (const auto* type = value->union_type(); type != nullptr && base_type_of(*type) == reflection::Obj)
        member = type_of(reflection::Obj, type->index());
      if (!member) return false;
      enumeration.values.push_back({value->name()->str(), static_cast<std::uint64_t>(value->value()), *member});
    }
    return true;
  }

  bool load_field(const reflection::Field& from, Object& owner) const {
    const reflection::Type& declared = *from.type();
    const bool is_array = base_type_of(declared) == reflection::Array;
    bool is_vector = base_type_of(declared) == reflection::Vector;
    auto type = type_of(is_vector || is_array ? element_type_of(declared) : base_type_of(declared), declared.index());
    if (const auto* root = attribute(from, "nested_flatbuffer")) {
      type = nested_type(owner.name, flatbuffers::GetString(root->value()));
      is_vector = false;
    } else if (attribute(from, "flexbuffer") != nullptr) {
      type = Type{.kind = Kind::flexbuffer};
      is_vector = false;
    }
    if (!type || from.id() >= owner.fields.size()) return false;
    owner.fields[from.id()] = {
        .name = from.name()->str(),
        .type = *type,
        .offset = from.offset(),
        .array_length = is_array ? declared.fixed_length() : 0U,
        .is_vector = is_vector,
        .required = from.required() && !from.deprecated(),
        .deprecated = from.deprecated(),
        .key = from.key(),
        .has_default = type->kind <= Kind::real && !is_vector && !owner.type.is_inline() && !from.optional(),
        .default_bits = static_cast<std::uint64_t>(from.default_integer()),
        .default_real = from.default_real()};
    return true;
  }

  std::optional<Type> type_of(reflection::BaseType base, std::int32_t declaration) const {
    const auto index = static_cast<std::size_t>(declaration);
    const Enum* const enumeration = index < enums_.size() ? &enums_[index] : nullptr;
    if (base == reflection::String) return Type{.kind = Kind::string};
    if (base == reflection::Obj && index < objects_.size()) return objects_[index].type;
    if (base == reflection::Union && enumeration != nullptr)
      return Type{.kind = Kind::union_value, .enumeration = enumeration};
    if (base < reflection::UType || base > reflection::Double) return std::nullopt;
    const auto bytes = static_cast<std::uint32_t>(flatbuffers::GetTypeSize(base));
    return Type{.kind = scalar_kind(base), .bytes = bytes, .alignment = bytes, .enumeration = enumeration};
  }

  /// Looks up `root` in each namespace that encloses `scope`, innermost first, as flatc does.
  std::optional<Type> nested_type(std::string scope, const std::string& root) const {
    while (!scope.empty()) {
      scope.pop_back();
      if (!scope.empty() && scope.back() != '.') continue;
      const auto found = std::ranges::find(objects_, scope + root, &Object::name);
      if (found != objects_.end()) return Type{.kind = Kind::nested_buffer, .object = &*found};
    }
    return std::nullopt;
  }

  std::span<Object> objects_;
  std::span<Enum> enums_;
};

}  // namespace

const Enum::Value* Enum::find(std::uint64_t bits) const {
  const auto found = std::ranges::find(values, bits, &Value::bits);
  return found == values.end() ? nullptr : &*found;
}

const Type* Enum::member(std::uint64_t tag) const {
  const Value* const value = tag == 0 ? nullptr : find(tag);
  return value == nullptr ? nullptr : &value->member;
}

std::expected<void, std::string> MessageTypes::add(std::span<const std::byte> bfbs) {
  const std::vector aligned(bfbs.begin(), bfbs.end());
  flatbuffers::Verifier verifier(reinterpret_cast<const std::uint8_t*>(aligned.data()), aligned.size());
  if (!reflection::VerifySchemaBuffer(verifier)) return std::unexpected("the binary schema is malformed");
  const reflection::Schema& schema = *reflection::GetSchema(aligned.data());
  if (const auto field = find_64_bit_offset(schema))
    return std::unexpected(*field + " uses 64-bit offsets, which are not supported; remove offset64 or vector64");
  SchemaLoader loader(objects_.emplace_back(schema.objects()->size()), enums_.emplace_back(schema.enums()->size()));
  if (!loader.load_schema(schema)) return std::unexpected("the binary schema has an invalid or unsupported type");
  for (const Object& object : objects_.back()) by_id_[name_id(object.name)] = &object;
  return {};
}

const Object* MessageTypes::find(std::uint32_t message_type) const {
  const auto found = by_id_.find(message_type);
  return found == by_id_.end() ? nullptr : found->second;
}

std::vector<std::string> MessageTypes::names() const {
  std::vector<std::string> all;
  for (const auto& [id, object] : by_id_) all.push_back(object->name);
  std::ranges::sort(all);
  return all;
}

}  // namespace lockstep::fbs
