// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Reads the FlatBuffers binary format (https://flatbuffers.dev/internals/) without generated code. Nothing here checks
/// bounds. Addresses may be unaligned, because other FlatBuffers implementations align a nested buffer to only 4 bytes.

#include <cstddef>
#include <cstdint>
#include <cstring>
#include <span>
#include <string_view>

namespace lockstep::fbs {

/// Size of an offset, and of the length that precedes a vector or string.
inline constexpr std::size_t offset_bytes = 4;
/// Alignment of a payload. Nothing inside a payload can have a stricter alignment.
inline constexpr std::size_t max_alignment = 16;

template <class T>
[[nodiscard]] T load(const std::byte* at) {
  T value;
  std::memcpy(&value, at, sizeof value);
  return value;
}

template <class T>
void store(std::byte* at, const T& value) {
  std::memcpy(at, &value, sizeof value);
}

/// Rounds `bytes` up to a multiple of `alignment`, a power of two.
[[nodiscard]] constexpr std::size_t align_up(std::size_t bytes, std::size_t alignment) {
  return (bytes + alignment - 1) & ~(alignment - 1);
}

/// Reads a little-endian integer of at most 8 bytes, without sign extension.
[[nodiscard]] inline std::uint64_t load_bits(const std::byte* at, std::size_t bytes) {
  std::uint64_t bits = 0;
  std::memcpy(&bits, at, bytes);
  return bits;
}

/// Returns the object that the offset stored at `at` refers to.
[[nodiscard]] inline const std::byte* follow(const std::byte* at) {
  return at + load<std::uint32_t>(at);
}

/// A vector or a string.
class VectorView {
 public:
  explicit VectorView(const void* vector) : vector_(static_cast<const std::byte*>(vector)) {}
  [[nodiscard]] std::size_t size() const { return load<std::uint32_t>(vector_); }
  [[nodiscard]] const std::byte* data() const { return vector_ + offset_bytes; }
  [[nodiscard]] std::span<const std::byte> bytes() const { return {data(), size()}; }
  [[nodiscard]] std::string_view text() const { return {reinterpret_cast<const char*>(data()), size()}; }

 private:
  const std::byte* vector_;
};

class TableView {
 public:
  static constexpr std::size_t vtable_header_bytes = 4;

  explicit TableView(const void* table)
      : table_(static_cast<const std::byte*>(table)), vtable_(table_ - load<std::int32_t>(table_)) {}

  /// Returns the number of vtable entries. All fields with this id or a higher one are absent.
  [[nodiscard]] std::size_t entries() const {
    const std::size_t bytes = load<std::uint16_t>(vtable_);
    return bytes < vtable_header_bytes ? 0 : (bytes - vtable_header_bytes) / 2;
  }
  /// Returns the address of a field, or null if it is absent.
  [[nodiscard]] const std::byte* field(std::size_t id) const {
    if (id >= entries()) return nullptr;
    const auto offset = load<std::uint16_t>(vtable_ + vtable_header_bytes + 2 * id);
    return offset == 0 ? nullptr : table_ + offset;
  }
  /// Returns the tag of union field `id`. The tag selects the union's member and is stored in the preceding field.
  [[nodiscard]] std::uint8_t tag(std::size_t id) const {
    return field(id - 1) == nullptr ? std::uint8_t{0} : load<std::uint8_t>(field(id - 1));
  }
  /// Returns the tags of a vector of unions.
  [[nodiscard]] std::span<const std::uint8_t> tags(std::size_t id) const {
    if (field(id - 1) == nullptr) return {};
    const VectorView vector(follow(field(id - 1)));
    return {reinterpret_cast<const std::uint8_t*>(vector.data()), vector.size()};
  }

 private:
  const std::byte* table_;
  const std::byte* vtable_;
};

}  // namespace lockstep::fbs
