// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/message_verifier.hpp"

#include <flatbuffers/flexbuffers.h>

#include <algorithm>
#include <bit>

#include "lockstep/detail/flat_view.hpp"
#include "lockstep/detail/message.hpp"

namespace lockstep::fbs {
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
