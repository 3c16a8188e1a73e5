// SPDX-License-Identifier: Apache-2.0
#pragma once

/// StringTable is a fast encoder for tables of scalars and strings. It produces the same bytes as TableEncoder:
///
///     | root offset, vtable, fields | last string | ... | first string |
///
/// Because of alignment, the bytes before the strings have one of two layouts, depending on whether the strings occupy
/// a multiple of 8 bytes. TableEncoder builds both layouts once. write() copies the right one and fills in the fields.
/// Immutable and thread-safe.

#include <algorithm>
#include <array>
#include <cstring>
#include <span>
#include <string_view>
#include <tuple>
#include <vector>

#include "lockstep/detail/table_encoder.hpp"
#include "lockstep/detail/units.hpp"

namespace lockstep::detail {

template <class Field, class Arg>
inline constexpr bool is_scalar_or_text =
    is_scalar_field<Field> ? is_scalar_field<Arg>
                           : std::same_as<Field, flatbuffers::Offset<flatbuffers::String>> && !std::is_pointer_v<Arg> &&
                                 !std::is_null_pointer_v<Arg> && ByteString<Arg> && !MaybeValue<Arg>;

/// True if each field of the message is a scalar or a string, and no argument has an optional type.
template <class Fields, class... Args>
inline constexpr bool fits_string_table = false;
template <class... Fields, class... Args>
  requires(sizeof...(Fields) == sizeof...(Args))
inline constexpr bool fits_string_table<std::tuple<Fields...>, Args...> = (is_scalar_or_text<Fields, Args> && ...);

template <class M, class Fields = FieldsOf<M>>
class StringTable;
template <class M, class... Fields>
class StringTable<M, std::tuple<Fields...>> {
  template <class Field>
  using Value = std::conditional_t<is_scalar_field<Field>, Field, std::string_view>;

 public:
  /// Builds the two sample layouts that write() copies, using `writer` as scratch space. `writer` must be empty and
  /// have ForceDefaults set. It is left in that state.
  StringTable(fbs::FlatWriter& writer, EncoderScratch& scratch)
      : layouts_{build(writer, scratch, ""), build(writer, scratch, "four")} {}

  /// Encodes a message at the 16-byte aligned address that `place(bytes)` returns, and pads it with zeros to a multiple
  /// of 16 bytes. Traps if it exceeds `max_bytes`.
  template <class Place>
  void write(std::size_t max_bytes, Place&& place, Value<Fields>... values) const {
    const std::size_t text_bytes = (stored_bytes(values) + ... + 0);
    const Layout& layout = layouts_[text_bytes / 4 % 2];
    const std::size_t bytes = layout.bytes + text_bytes;
    if (bytes > max_bytes) trap(TrapKind::effect_bytes, "message_bytes", max_bytes);
    std::byte* const to = place(bytes);
    std::memset(to + padded_bytes(bytes) - 16, 0, 16);
    copy_units(to, layout.image.data(), layout.image.size());
    [[maybe_unused]] std::byte* strings = to + bytes;
    [[maybe_unused]] const std::size_t* offset = layout.offsets.data();
    (put(to + *offset++, values, strings), ...);
  }
  /// Converts the arguments from left to right, because a conversion may run application code.
  template <class... Args>
  [[nodiscard]] static std::tuple<Value<Fields>...> values_of(const Args&... args) {
    return {static_cast<Value<Fields>>(args)...};
  }

 private:
  struct Layout {
    std::vector<std::byte> image;  ///< The bytes before the strings, padded with zeros to a multiple of 16.
    std::size_t bytes = 0;
    std::array<std::size_t, sizeof...(Fields)> offsets = {};
  };

  /// A string is stored as a 4-byte length, the text and 1 to 4 zeros.
  static std::size_t stored_bytes(std::string_view text) { return text.size() / 4 * 4 + 8; }
  static std::size_t stored_bytes(auto) { return 0; }

  static void put(std::byte* field, auto scalar, std::byte*&) { std::memcpy(field, &scalar, sizeof scalar); }
  static void put(std::byte* field, std::string_view text, std::byte*& strings) {
    std::memset(strings - 4, 0, 4);
    strings -= stored_bytes(text);
    put(field, static_cast<std::uint32_t>(strings - field), strings);
    put(strings, static_cast<std::uint32_t>(text.size()), strings);
    if (!text.empty()) std::memcpy(strings + 4, text.data(), text.size());
  }

  template <class Field>
  static Value<Field> sample([[maybe_unused]] std::string_view& text) {
    if constexpr (is_scalar_field<Field>) {
      return {};
    } else {
      return std::exchange(text, "");
    }
  }

  /// Finds where each field is stored by encoding a sample message. The sample's first string is `first`, and its other
  /// strings are empty.
  [[gnu::cold]] static Layout build(fbs::FlatWriter& writer, EncoderScratch& scratch,
                                    [[maybe_unused]] std::string_view first) {
    const auto encode = [&](const auto&... values) {
      TableEncoder(writer, scratch, SIZE_MAX).finish<M>(values...);
      return writer.GetSize() - (stored_bytes(values) + ... + 0U);
    };
    const std::size_t bytes = std::apply(encode, std::tuple<Value<Fields>...>{sample<Fields>(first)...});
    const std::uint8_t* const start = writer.GetBufferPointer();
    const auto image = std::as_bytes(std::span(start, bytes));
    Layout layout{{image.begin(), image.end()}, bytes};
    layout.image.resize(padded_bytes(bytes));
    std::ranges::transform(TableEncoder::field_ids<M>(), layout.offsets.begin(), [&](std::size_t id) {
      const auto* const root = flatbuffers::GetRoot<flatbuffers::Table>(start);
      return static_cast<std::size_t>(root->GetAddressOf(fbs::FlatWriter::vtable_offset(id)) - start);
    });
    writer.Clear();
    return layout;
  }

  std::array<Layout, 2> layouts_;
};

}  // namespace lockstep::detail
