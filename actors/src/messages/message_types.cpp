// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/message_types.hpp"

#include <flatbuffers/flexbuffers.h>

#include <algorithm>
#include <bit>
#include <optional>

#include "actors/src/messages/binary_schema.hpp"
#include "lockstep/detail/flat_view.hpp"
#include "lockstep/detail/message.hpp"

namespace lockstep::fbs {
namespace {

const reflection::KeyValue* attribute(const auto& declaration, const char* name) {
  if (declaration.attributes() == nullptr) return nullptr;
  // LookupByKey() causes a false -Wstringop-overread warning with the FlatBuffers of Debian 13.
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
    for (std::uint32_t decimals = 1; decimals <= 18; ++decimals)
      if (from.name()->string_view() == "lockstep.Decimal" + std::to_string(decimals)) enumeration.decimals = decimals;
    if (from.name()->string_view() == "lockstep.Time") enumeration.time_kind = TimeKind::time;
    if (from.name()->string_view() == "lockstep.Duration") enumeration.time_kind = TimeKind::duration;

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
    if (base == reflection::Long && enumeration != nullptr && enumeration->decimals != 0)
      return Type{.kind = Kind::signed_integer, .bytes = bytes, .alignment = bytes, .decimals = enumeration->decimals};
    if (base == reflection::Long && enumeration != nullptr && enumeration->time_kind != TimeKind::none)
      return Type{
          .kind = Kind::signed_integer, .bytes = bytes, .alignment = bytes, .time_kind = enumeration->time_kind};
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

MessageTypes::MessageTypes() = default;
MessageTypes::MessageTypes(MessageTypes&&) noexcept = default;
MessageTypes& MessageTypes::operator=(MessageTypes&&) noexcept = default;
MessageTypes::~MessageTypes() = default;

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

namespace {

/// A message or a buffer nested in it. Positions are relative to the start of the buffer.
class BoundedBuffer {
 public:
  /// `budget` is the number of bytes that the verification of the whole message may still visit.
  BoundedBuffer(std::span<const std::byte> bytes, std::size_t& budget) : bytes_(bytes), budget_(budget) {}

  [[nodiscard]] std::size_t size() const { return bytes_.size(); }
  [[nodiscard]] const std::byte* at(std::size_t position) const { return bytes_.data() + position; }
  [[nodiscard]] std::size_t position_of(const std::byte* address) const {
    return static_cast<std::size_t>(address - bytes_.data());
  }
  [[nodiscard]] BoundedBuffer nested(std::size_t vector) const { return {VectorView(at(vector)).bytes(), budget_}; }

  [[nodiscard]] bool contains(std::size_t position, std::size_t length, std::size_t alignment) const {
    return position <= size() && length <= size() - position && (position & (alignment - 1)) == 0;
  }
  [[nodiscard]] bool charge(std::size_t length) { return !__builtin_sub_overflow(budget_, length, &budget_); }
  /// Checks the bounds and alignment of a range, and subtracts its length from the bytes that may still be visited.
  [[nodiscard]] bool visit(std::size_t position, std::size_t length, std::size_t alignment) {
    return contains(position, length, alignment) && charge(length);
  }
  [[nodiscard]] bool is_terminator(std::size_t position) const {
    return position < size() && bytes_[position] == std::byte{0};
  }

 private:
  std::span<const std::byte> bytes_;
  std::size_t& budget_;
};

/// Verifies a FlexBuffer. Its offsets point backwards, and a `width` is the size of a scalar or offset in bytes.
class FlexVerifier {
 public:
  explicit FlexVerifier(BoundedBuffer buffer) : buffer_(buffer) {}

  /// A FlexBuffer ends with its root value, the packed type of that value, and its width.
  bool root(unsigned depth) {
    if (buffer_.size() < 3) return false;
    const std::size_t type_at = buffer_.size() - 2;
    const std::size_t width = read(type_at + 1, 1);
    if (!is_width(width) || !buffer_.visit(type_at - width, width, width)) return false;
    if (!value(type_at - width, width, read(type_at, 1), depth)) return false;
    // Also run the FlatBuffers library's own verifier, because it must accept this buffer if an actor forwards the
    // field. The checks above limit how long that verifier can take.
    return flexbuffers::VerifyBuffer(reinterpret_cast<const std::uint8_t*>(buffer_.at(0)), buffer_.size());
  }

 private:
  static bool is_width(std::size_t width) { return std::has_single_bit(width) && width <= 8; }
  std::size_t read(std::size_t at, std::size_t width) const { return load_bits(buffer_.at(at), width); }
  /// Returns the position that an offset refers to, or a position outside the buffer if the offset is invalid.
  std::size_t target(std::size_t at, std::size_t width) const {
    return read(at, width) <= at ? at - read(at, width) : SIZE_MAX;
  }

  bool value(std::size_t slot, std::size_t slot_width, std::size_t packed_type, unsigned depth) {
    using namespace flexbuffers;
    const auto type = static_cast<flexbuffers::Type>(packed_type >> 2U);
    if (IsInline(type)) return true;
    const std::size_t width = std::size_t{1} << (packed_type & 3U);
    const std::size_t at = target(slot, slot_width);
    if (type == FBT_KEY) return key(at);
    if (type >= FBT_INDIRECT_INT && type <= FBT_INDIRECT_FLOAT) return buffer_.visit(at, width, width);
    if (IsFixedTypedVector(type)) {
      std::uint8_t length = 0;
      ToFixedTypedVectorElementType(type, &length);
      return buffer_.visit(at, length * width, width);
    }
    if (!buffer_.visit(at - width, width, width)) return false;
    const std::size_t count = read(at - width, width);
    if (count > buffer_.size()) return false;
    if (type == FBT_BLOB) return buffer_.visit(at, count, 1);
    if (type == FBT_STRING) return buffer_.visit(at, count, 1) && buffer_.is_terminator(at + count);
    if (type == FBT_VECTOR_KEY || type == FBT_VECTOR_STRING_DEPRECATED) return keys(at, width, count);
    if (IsTypedVector(type)) return buffer_.visit(at, count * width, width);
    if (type == FBT_MAP) return map_keys(at, width, count) && values(at, width, count, depth);
    return type == FBT_VECTOR && values(at, width, count, depth);
  }

  /// Verifies the elements of an untyped vector or a map: `count` values, followed by one type byte per value.
  bool values(std::size_t at, std::size_t width, std::size_t count, unsigned depth) {
    if (depth == max_message_depth || !buffer_.visit(at, count * (width + 1), width)) return false;
    for (std::size_t i = 0; i < count; ++i) {
      if (!value(at + i * width, width, read(at + count * width + i, 1), depth + 1)) return false;
    }
    return true;
  }

  /// Verifies the keys of a FlexBuffers map whose `count` values start at `at`. The values are preceded by three
  /// fields: the offset of the keys, the width of the keys, and the map's length.
  bool map_keys(std::size_t at, std::size_t width, std::size_t count) {
    if (at < 3 * width) return false;
    const std::size_t keys_at = target(at - 3 * width, width);
    const std::size_t key_width = read(at - 2 * width, width);
    return is_width(key_width) && buffer_.visit(keys_at - key_width, key_width, key_width) &&
           read(keys_at - key_width, key_width) == count && keys(keys_at, key_width, count);
  }

  bool keys(std::size_t at, std::size_t width, std::size_t count) {
    if (!buffer_.visit(at, count * width, width)) return false;
    for (std::size_t i = 0; i < count; ++i) {
      if (!key(target(at + i * width, width))) return false;
    }
    return true;
  }

  bool key(std::size_t at) {
    for (; buffer_.visit(at, 1, 1); ++at) {
      if (buffer_.is_terminator(at)) return true;
    }
    return false;
  }

  BoundedBuffer buffer_;
};

/// Verifies a FlatBuffer. A `depth` is the number of enclosing tables.
class FlatVerifier {
 public:
  /// `start` is the position of the buffer within the message.
  FlatVerifier(BoundedBuffer buffer, std::size_t start) : buffer_(buffer), start_(start) {}

  bool root(const Object& object, unsigned depth) {
    constexpr std::size_t min_bytes = 12;  // The root offset, an empty table and its vtable.
    return buffer_.size() >= min_bytes && referent(object.type, 0, depth);
  }

 private:
  /// Returns the position that an offset refers to, or a position outside the buffer if the offset is invalid.
  std::size_t target(std::size_t at) {
    if (!buffer_.visit(at, offset_bytes, offset_bytes)) return SIZE_MAX;
    const auto offset = load<std::uint32_t>(buffer_.at(at));
    return offset == 0 ? SIZE_MAX : at + offset;
  }

  bool elements(const Type& type, std::size_t at, std::size_t count) {
    // Other FlatBuffers implementations may misalign a nested buffer. Reject such a buffer only if it contains a
    // 16-byte aligned struct, because copying that struct from a misaligned address can crash.
    if (type.alignment == max_alignment && start_ % max_alignment != 0) return false;
    return buffer_.visit(at, count * type.bytes, type.alignment);
  }

  /// Verifies the offset stored at `slot` and the object that it refers to.
  bool referent(const Type& type, std::size_t slot, unsigned depth) {
    const std::size_t at = target(slot);
    if (type.kind == Kind::table) return table(*type.object, at, depth);
    if (type.kind == Kind::structure) return elements(type, at, 1);
    if (!buffer_.visit(at, offset_bytes, offset_bytes)) return false;
    const std::size_t first = at + offset_bytes;
    const std::size_t length = VectorView(buffer_.at(at)).size();
    if (!buffer_.visit(first, length, 1)) return false;
    if (type.kind == Kind::string) return buffer_.is_terminator(first + length);
    if (type.kind == Kind::flexbuffer) return FlexVerifier(buffer_.nested(at)).root(depth);
    return FlatVerifier(buffer_.nested(at), start_ + first).root(*type.object, depth);
  }

  bool vtable(std::size_t table_at) {
    if (!buffer_.visit(table_at, offset_bytes, offset_bytes)) return false;
    const std::size_t at = table_at - static_cast<std::size_t>(load<std::int32_t>(buffer_.at(table_at)));
    if (!buffer_.contains(at, 2, 2)) return false;
    const std::size_t bytes = load<std::uint16_t>(buffer_.at(at));
    // A valid message often has many tables that share one vtable, which is counted once per table. Count only half of
    // its size, so that such a message does not exceed the limit on visited bytes.
    return bytes % 2 == 0 && buffer_.contains(at, bytes, 2) && buffer_.charge(bytes / 2);
  }

  bool table(const Object& object, std::size_t at, unsigned depth) {
    if (depth == max_message_depth || !vtable(at)) return false;
    const TableView view(buffer_.at(at));
    std::size_t id = 0;
    for (const Field& field : object.fields) {
      if (!table_field(field, view, id++, depth + 1)) return false;
    }
    return true;
  }

  bool table_field(const Field& field, const TableView& view, std::size_t id, unsigned depth) {
    const Type& type = field.type;
    const bool is_union = type.kind == Kind::union_value;
    const std::byte* const address = view.field(id);
    if (is_union && field.is_vector && (address == nullptr) != (view.field(id - 1) == nullptr)) return false;
    if (address == nullptr) return !field.required;
    const std::size_t at = buffer_.position_of(address);
    if (field.is_vector)
      return vector(type, target(at), is_union ? view.tags(id) : std::span<const std::uint8_t>(), depth);
    if (type.is_inline()) return elements(type, at, 1);
    const Type* const member = is_union ? type.enumeration->member(view.tag(id)) : &type;
    return member == nullptr ? target(at) < buffer_.size() : referent(*member, at, depth);
  }

  bool vector(const Type& type, std::size_t at, std::span<const std::uint8_t> tags, unsigned depth) {
    if (!buffer_.visit(at, offset_bytes, offset_bytes)) return false;
    const std::size_t first = at + offset_bytes;
    const std::size_t count = VectorView(buffer_.at(at)).size();
    // Skip this check for an empty vector, because FlatBuffers builders do not align its (absent) elements.
    if (count != 0 && !elements(type, first, count)) return false;
    if (type.is_inline()) return true;
    const bool is_union = type.kind == Kind::union_value;
    if (is_union && tags.size() != count) return false;
    for (std::size_t i = 0; i < count; ++i) {
      const Type* const member = is_union ? type.enumeration->member(tags[i]) : &type;
      if (member != nullptr && !referent(*member, first + i * offset_bytes, depth)) return false;
    }
    return true;
  }

  BoundedBuffer buffer_;
  std::size_t start_;
};

}  // namespace

bool verify_message(const Object& type, std::span<const std::byte> payload) {
  if (type.type.is_inline()) return payload.size() == type.type.bytes;
  std::size_t budget = payload.size() * max_message_expansion;
  return payload.size() < FLATBUFFERS_MAX_BUFFER_SIZE && FlatVerifier({payload, budget}, 0).root(type, 0);
}

}  // namespace lockstep::fbs
