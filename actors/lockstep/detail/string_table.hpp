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

namespace lockstep::detail {

template <class Field, class Arg>
inline constexpr bool is_scalar_or_text =
    is_scalar_field<Field> ? is_scalar_field<Arg>
                           : std::same_as<Field, flatbuffers::Offset<flatbuffers::String>> && std::is_class_v<Arg> &&
                                 ByteString<Arg> && !MaybeValue<Arg>;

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

  /// Encodes a message at the start of `to`, which is 16-byte aligned. Traps if the message does not fit.
  template <class... Args>
  [[nodiscard]] std::span<const std::byte> write(std::span<std::byte> to, const Args&... args) const {
    const std::size_t text_bytes = (stored_bytes(static_cast<Value<Fields>>(args)) + ... + 0);
    const Layout& layout = layouts_[text_bytes / 4 % 2];
    const std::size_t bytes = layout.image.size() + text_bytes;
    if (bytes > to.size()) trap(TrapKind::effect_bytes, "message_bytes", to.size());
    std::ranges::copy(layout.image, to.data());
    [[maybe_unused]] std::byte* strings = to.data() + bytes;
    [[maybe_unused]] const std::size_t* offset = layout.offsets.data();
    (put(to.data() + *offset++, static_cast<Value<Fields>>(args), strings), ...);
    return to.first(bytes);
  }

 private:
  struct Layout {
    std::vector<std::byte> image;  ///< The bytes before the strings.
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
    std::ranges::copy(text, reinterpret_cast<char*>(strings) + 4);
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
    Layout layout{{image.begin(), image.end()}};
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
