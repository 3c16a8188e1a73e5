// SPDX-License-Identifier: Apache-2.0
#pragma once

/// ScalarTable is a fast encoder for tables with only scalar fields. Defaults are always written, so all messages of
/// such a type share one layout. FlatBufferBuilder builds one sample message, and write() copies that message and fills
/// in the values. write() needs about a tenth of the instructions of FlatBufferBuilder. Immutable and thread-safe.

#include <array>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <type_traits>

#include "lockstep/detail/assert.hpp"
#include "lockstep/detail/canonical_nan.hpp"
#include "lockstep/detail/flatbuffers.hpp"
#include "lockstep/detail/units.hpp"

namespace lockstep::detail {

/// See ChronoField in schema_types.hpp.
template <class Field>
concept IsChronoField = requires { typename Field::ChronoValue; };

template <class Field>
inline constexpr bool is_scalar_field = std::is_arithmetic_v<Field> || std::is_enum_v<Field> || IsChronoField<Field>;

template <class Create>
class ScalarTable;
template <class Table, class... Fields>
class ScalarTable<Table (*)(flatbuffers::FlatBufferBuilder&, Fields...)> {
  using Create = Table (*)(flatbuffers::FlatBufferBuilder&, Fields...);

 public:
  /// Builds the sample message that write() copies, using `fbb` as scratch space. `fbb` must be empty and have
  /// ForceDefaults set. It is left in that state.
  [[gnu::noinline, gnu::cold]] ScalarTable(Create create, flatbuffers::FlatBufferBuilder& fbb) {
    bytes_ = build(create, fbb, image_, Fields{}...);
    padded_bytes_ = padded_bytes(bytes_);
    find_fields(create, fbb, std::index_sequence_for<Fields...>());
  }

  [[nodiscard]] std::size_t bytes() const { return bytes_; }

  /// Encodes a message at the 16-byte aligned address `to` and zero-pads it to a multiple of 16.
  template <class... Args>
  void write(std::byte* to, const Args&... values) const {
    copy_units(to, image_.data(), padded_bytes_);
    [[maybe_unused]] const std::uint16_t* offset = offsets_.data();
    (put(to + *offset++, with_canonical_nan(static_cast<Fields>(values))), ...);
  }

  /// Upper bound on the encoded size, with vtable space for about 200 deprecated fields.
  static constexpr std::size_t max_bytes = 512 + 16 * sizeof...(Fields);

 private:
  template <class Field>
  static void put(std::byte* to, Field value) {
    std::memcpy(to, &value, sizeof value);
  }

  using Image = std::array<std::byte, max_bytes>;

  static std::uint32_t build(Create create, flatbuffers::FlatBufferBuilder& fbb, Image& image, Fields... values) {
    fbb.Finish(create(fbb, values...));
    const std::size_t bytes = fbb.GetSize();
    LOCKSTEP_ASSERT(bytes <= max_bytes, "encoded message is too large: its schema has too many deprecated fields");
    std::memcpy(image.data(), fbb.GetBufferPointer(), bytes);
    fbb.Clear();
    return static_cast<std::uint32_t>(bytes);
  }

  /// Returns a marker value with no zero byte, which find_fields() can recognize in an encoded message.
  template <class Field>
  static Field distinct() {
    if constexpr (std::is_same_v<Field, bool>) {
      return true;
    } else {
      Field value;
      std::memset(static_cast<void*>(&value), 0xFF, sizeof value);
      return value;
    }
  }

  /// Finds each field's offset by setting only that field and comparing the result with an all-default message.
  template <std::size_t... is>
  void find_fields(Create create, flatbuffers::FlatBufferBuilder& fbb, std::index_sequence<is...>) {
    [[maybe_unused]] const auto find_one = [&]<std::size_t i>(std::integral_constant<std::size_t, i>) {
      Image image{};
      build(create, fbb, image, (is == i ? distinct<Fields>() : Fields{})...);
      std::size_t at = 0;
      while (at < bytes_ && image[at] == image_[at]) ++at;
      LOCKSTEP_ASSERT(at < bytes_, "every field must appear in the encoded message");
      offsets_[i] = static_cast<std::uint16_t>(at);
    };
    (find_one(std::integral_constant<std::size_t, is>()), ...);
  }

  std::size_t padded_bytes_ = 0;
  std::uint32_t bytes_ = 0;
  std::array<std::uint16_t, sizeof...(Fields)> offsets_{};
  alignas(16) Image image_{};
};

}  // namespace lockstep::detail
