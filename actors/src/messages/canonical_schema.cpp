// SPDX-License-Identifier: Apache-2.0
#include "actors/src/messages/canonical_schema.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <string_view>

#include "actors/src/messages/binary_schema.hpp"

namespace lockstep::detail {
namespace {

using flatbuffers::Offset;
using SchemaAttributes = flatbuffers::Vector<Offset<reflection::KeyValue>>;

/// The attributes that affect the meaning of a message's bytes, sorted by name.
constexpr const char* kept_attributes[] = {"bit_flags", "flexbuffer", "hash", "nested_flatbuffer"};

/// Returns true if Type::index() refers to a table or struct. Otherwise it refers to an enum or union, or is negative.
bool refers_to_object(const reflection::Type& type) {
  return base_type_of(type) == reflection::Obj || element_type_of(type) == reflection::Obj;
}

/// Returns the name of the definition that `type` refers to, or "" if there is none.
std::string_view definition_name(const reflection::Schema& schema, const reflection::Type& type) {
  const auto index = static_cast<flatbuffers::uoffset_t>(type.index());
  const auto name_in = [&](const auto* all) {
    return index < all->size() ? all->Get(index)->name()->string_view() : "";
  };
  return refers_to_object(type) ? name_in(schema.objects()) : name_in(schema.enums());
}

/// Merges binary schemas into one. Take care not to pass two builder calls as arguments of one function, because the
/// output would then depend on the order in which the compiler evaluates arguments.
class SchemaMerger {
 public:
  void add(const reflection::Schema& schema) {
    for (const auto* object : *schema.objects()) objects_.try_emplace(object->name()->string_view(), &schema, object);
    for (const auto* values : *schema.enums()) enums_.try_emplace(values->name()->string_view(), &schema, values);
  }

  std::vector<std::byte> finish() {
    // The lockstep.fbs of version 0.6.0 lacks these two. A program that uses only its decimals keeps its manifest.
    for (const std::string_view name : {"lockstep.Time", "lockstep.Duration"})
      if (!has_field_of_type(name)) enums_.erase(name);

    const auto objects = copy_all(objects_);
    const auto enums = copy_all(enums_);
    reflection::FinishSchemaBuffer(out_, reflection::CreateSchema(out_, objects, enums));
    const auto bytes = std::as_bytes(std::span(out_.GetBufferPointer(), out_.GetSize()));
    return {bytes.begin(), bytes.end()};
  }

 private:
  template <class Definition>
  using ByName = std::map<std::string_view, std::pair<const reflection::Schema*, const Definition*>>;

  [[nodiscard]] bool has_field_of_type(std::string_view type_name) const {
    for (const auto& [name, source] : objects_)
      for (const reflection::Field* field : *source.second->fields())
        if (definition_name(*source.first, *field->type()) == type_name) return true;
    return false;
  }

  template <class Definition>
  Offset<flatbuffers::Vector<Offset<Definition>>> copy_all(const ByName<Definition>& definitions) {
    std::vector<Offset<Definition>> copies;
    for (const auto& [name, source] : definitions) copies.push_back(copy(*source.first, *source.second));
    return out_.CreateVector(copies);
  }

  Offset<reflection::Object> copy(const reflection::Schema& from, const reflection::Object& object) {
    int last_id = -1;
    for (const reflection::Field* field : *object.fields()) {
      if (!field->deprecated()) last_id = std::max<int>(last_id, field->id());
    }
    std::vector<Offset<reflection::Field>> fields;
    for (const reflection::Field* field : *object.fields()) {
      if (field->id() <= last_id) fields.push_back(copy(from, object, *field));
    }
    const auto name = out_.CreateString(object.name());
    return reflection::CreateObject(out_, name, out_.CreateVector(fields), object.is_struct(), object.minalign(),
                                    object.bytesize());
  }

  Offset<reflection::Field> copy(const reflection::Schema& from, const reflection::Object& owner,
                                 const reflection::Field& field) {
    const auto name = out_.CreateString(field.name());
    const auto type = copy(from, *field.type());
    const auto attributes = copy(field.attributes());
    const reflection::BaseType base = base_type_of(*field.type());
    const bool is_nested = owner.is_struct() && !flatbuffers::IsScalar(base);
    const bool is_optional = is_nested || field.optional();  // Versions of flatc differ in this.
    // flatc writes 0 for a default above INT64_MAX, so the manifests of existing data have 0.
    const std::int64_t default_integer =
        base == reflection::ULong && field.default_integer() < 0 ? 0 : field.default_integer();
    return reflection::CreateField(out_, name, type, field.id(), field.offset(), default_integer, field.default_real(),
                                   field.deprecated(), field.required(), field.key(), attributes, 0, is_optional);
  }

  Offset<reflection::Enum> copy(const reflection::Schema& from, const reflection::Enum& definition) {
    std::vector<Offset<reflection::EnumVal>> values;
    for (const reflection::EnumVal* value : *definition.values()) {
      const auto member = value->union_type() != nullptr ? copy(from, *value->union_type()) : 0;
      values.push_back(reflection::CreateEnumVal(out_, out_.CreateString(value->name()), value->value(), member));
    }
    const auto name = out_.CreateString(definition.name());
    const auto type = copy(from, *definition.underlying_type());
    const auto attributes = copy(definition.attributes());
    return reflection::CreateEnum(out_, name, out_.CreateVector(values), definition.is_union(), type, attributes);
  }

  Offset<reflection::Type> copy(const reflection::Schema& from, const reflection::Type& type) {
    const std::string_view name = definition_name(from, type);
    const auto index_in = [&](const auto& all) {
      return name.empty() ? -1 : static_cast<int>(std::distance(all.begin(), all.find(name)));
    };
    const int index = refers_to_object(type) ? index_in(objects_) : index_in(enums_);
    return reflection::CreateType(out_, base_type_of(type), element_type_of(type), index, type.fixed_length());
  }

  Offset<SchemaAttributes> copy(const SchemaAttributes* attributes) {
    std::vector<Offset<reflection::KeyValue>> kept;
    for (const char* name : kept_attributes) {
      const reflection::KeyValue* const attribute = attributes != nullptr ? attributes->LookupByKey(name) : nullptr;
      if (attribute == nullptr) continue;
      const auto key = out_.CreateString(name);
      kept.push_back(reflection::CreateKeyValue(out_, key, out_.CreateString(attribute->value())));
    }
    return kept.empty() ? 0 : out_.CreateVector(kept);
  }

  ByName<reflection::Object> objects_;
  ByName<reflection::Enum> enums_;
  flatbuffers::FlatBufferBuilder out_;
};

std::string base_type_text(reflection::BaseType type) {
  std::string text = reflection::EnumNameBaseType(type);
  for (char& letter : text) letter |= 'a' - 'A';
  return text;
}

/// Returns a type as it is written in a schema.
std::string schema_type_text(const reflection::Schema& schema, const reflection::Type& type) {
  const bool is_sequence = element_type_of(type) != reflection::None;
  std::string name(definition_name(schema, type));
  if (name.empty()) name = base_type_text(is_sequence ? element_type_of(type) : base_type_of(type));
  if (base_type_of(type) == reflection::Array) return fmt::format("[{}:{}]", name, type.fixed_length());
  return is_sequence ? fmt::format("[{}]", name) : name;
}

std::string attributes_text(const SchemaAttributes* attributes) {
  std::string text;
  if (attributes == nullptr) return text;
  for (const reflection::KeyValue* attribute : *attributes) {
    if (std::ranges::count(kept_attributes, attribute->key()->string_view()) == 0) continue;
    const std::string value = flatbuffers::GetString(attribute->value());  // flatc stores "0" if there is no value.
    text += fmt::format(", {}{}", attribute->key()->str(), value == "0" ? "" : " " + value);
  }
  return text;
}

std::string schema_field_text(const reflection::Schema& schema, const reflection::Field& field) {
  std::string text = schema_type_text(schema, *field.type());
  if (field.default_integer() != 0) text += fmt::format(" = {}", field.default_integer());
  if (field.default_real() != 0) text += fmt::format(" = {}", field.default_real());
  if (field.optional() && flatbuffers::IsScalar(base_type_of(*field.type()))) text += " = null";
  text += fmt::format(", id {}", field.id());
  if (field.deprecated()) text += ", deprecated";
  if (field.required()) text += ", required";
  if (field.key()) text += ", key";
  return text + attributes_text(field.attributes());
}

}  // namespace

std::vector<std::byte> canonical_schema(std::span<const std::span<const std::byte>> schemas) {
  std::vector<std::vector<std::byte>> aligned;  // flatc embeds a schema as a byte array without alignment.
  SchemaMerger merger;
  for (const auto& schema : schemas)
    merger.add(*reflection::GetSchema(aligned.emplace_back(schema.begin(), schema.end()).data()));
  return merger.finish();
}

std::map<std::string, std::string> schema_properties(std::span<const std::byte> schema) {
  const reflection::Schema& root = *reflection::GetSchema(schema.data());
  std::map<std::string, std::string> all;
  for (const reflection::Object* object : *root.objects()) {
    const std::string type = "type " + object->name()->str();
    all[type] = object->is_struct()
                    ? fmt::format("struct of {} bytes, alignment {}", object->bytesize(), object->minalign())
                    : "table";
    for (const reflection::Field* field : *object->fields())
      all[type + ": field " + field->name()->str()] = schema_field_text(root, *field);
  }
  for (const reflection::Enum* definition : *root.enums()) {
    const std::string type = "type " + definition->name()->str();
    all[type] =
        definition->is_union() ? "union" : "enum of " + base_type_text(base_type_of(*definition->underlying_type()));
    all[type] += attributes_text(definition->attributes());
    for (const reflection::EnumVal* value : *definition->values()) {
      std::string& text = all[type + ": value " + value->name()->str()] = std::to_string(value->value());
      if (definition->is_union() && value->union_type() != nullptr)
        text += ", " + schema_type_text(root, *value->union_type());
    }
  }
  return all;
}

}  // namespace lockstep::detail
