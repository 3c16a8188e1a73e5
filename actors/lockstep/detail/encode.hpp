// SPDX-License-Identifier: Apache-2.0
#pragma once

/// MessageBuilder encodes a message from one argument per field, as described in docs/reference/messages.md:
///
///     builder.encode<Order>(7u, "limit", std::span(legs));
///
/// It may allocate for the first message of a type and for the longest vector so far, but not otherwise. Not
/// thread-safe.

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <memory>
#include <new>
#include <optional>
#include <span>
#include <string_view>
#include <tuple>
#include <type_traits>
#include <utility>
#include <vector>

#include "lockstep/detail/flatbuffers.hpp"
#include "lockstep/detail/message.hpp"
#include "lockstep/detail/named_fields.hpp"
#include "lockstep/detail/scalar_table.hpp"
#include "lockstep/detail/table_encoder.hpp"
#include "lockstep/detail/uninterruptible.hpp"
#include "lockstep/detail/units.hpp"
#include "lockstep/trap.hpp"

namespace lockstep::detail {

template <class Field, class Arg>
inline constexpr bool is_scalar_or_text =
    is_scalar_field<Field> ? ScalarFits<Arg, Field>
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
/// StringTable is a fast encoder for tables of scalars and strings. It produces the same bytes as TableEncoder:
///
///     | root offset, vtable, fields | last string | ... | first string |
///
/// Because of alignment, the bytes before the strings have one of two layouts, depending on whether the strings occupy
/// a multiple of 8 bytes. TableEncoder builds both layouts once. write() copies the right one and fills in the fields.
/// Immutable and thread-safe.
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
    return {with_canonical_nan(static_cast<Value<Fields>>(args))...};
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

namespace lockstep {

namespace detail {

/// A FlatBuffers allocator with one fixed buffer. An attempt to grow the buffer throws TrapError.
class FixedBlock final : public flatbuffers::Allocator {
 public:
  explicit FixedBlock(std::size_t bytes) : bytes_(bytes), block_(new std::byte[bytes]) {}
  std::uint8_t* allocate(std::size_t) override { return reinterpret_cast<std::uint8_t*>(block_.get()); }
  void deallocate(std::uint8_t*, std::size_t) override {}
  std::uint8_t* reallocate_downward(std::uint8_t*, std::size_t, std::size_t, std::size_t, std::size_t) override {
    trap(TrapKind::effect_bytes, "message_bytes");
  }
  [[nodiscard]] std::byte* data() { return block_.get(); }
  [[nodiscard]] std::size_t bytes() const { return bytes_; }

 private:
  std::size_t bytes_;
  std::unique_ptr<std::byte[]> block_;
};

template <class Fields>
inline constexpr bool few_scalars = false;
template <class... Fields>
inline constexpr bool few_scalars<std::tuple<Fields...>> = sizeof...(Fields) <= 32 && (is_scalar_field<Fields> && ...);

template <class M>
struct StructLayout {
  [[nodiscard]] static constexpr std::size_t bytes() { return sizeof(M); }
  template <class... Args>
  static void write(std::byte* to, const Args&... args) {
    canonicalise_message(::new (static_cast<void*>(to)) M(args...));
    std::memset(to + sizeof(M), 0, -sizeof(M) & 15U);
  }
};

}  // namespace detail

/// True if every `M` built from `Args` has the same encoded size: a struct, or a table of at most 32 scalars.
template <Message M, class... Args>
inline constexpr bool has_fixed_size = [] {
  if constexpr (TableMessage<M>) {
    return detail::few_scalars<detail::FieldsOf<M>> && !detail::is_whole_message<M, Args...>;
  } else {
    return true;
  }
}();

/// True if `M` is a table of scalars and strings, and has at least one string.
template <Message M, class... Args>
inline constexpr bool has_only_strings_and_scalars = [] {
  if constexpr (has_fixed_size<M, Args...>) {
    return false;
  } else {
    return detail::fits_string_table<detail::FieldsOf<M>, Args...>;
  }
}();

class MessageBuilder {
 public:
  /// `max_bytes` is the maximum message size. Allocates twice that, plus scratch space.
  explicit MessageBuilder(std::size_t max_bytes)
      : max_bytes_(max_bytes), block_((2 * max_bytes + bookkeeping_bytes) & -fbs::max_alignment) {
    restart();
  }
  MessageBuilder(const MessageBuilder&) = delete;
  MessageBuilder& operator=(const MessageBuilder&) = delete;

  /// Encodes an `M`. The bytes are valid until the next call. Throws TrapError{effect_bytes} if they exceed
  /// `max_bytes`, and TrapError{misuse} if the message is invalid.
  template <Message M, class... Args>
  [[nodiscard]] std::span<const std::byte> encode(const Args&... args) {
    if constexpr (!detail::check_fields<M, Args...>()) {
      return {};
    } else if constexpr (has_fixed_size<M, Args...>) {
      const auto& layout = layout_of<M>();
      if (layout.bytes() > max_bytes_) detail::trap(TrapKind::effect_bytes, "message_bytes", max_bytes_);
      layout.write(block_.data(), args...);
      return {block_.data(), layout.bytes()};
    } else if constexpr (has_only_strings_and_scalars<M, Args...>) {
      std::span<std::byte> message;
      write_strings<M>([&](std::size_t bytes) { return (message = {block_.data(), bytes}).data(); }, args...);
      return message;
    } else {
      const detail::Uninterruptible section;
      fbs::FlatWriter& fbb = builder();
      in_use_ = true;
      detail::TableEncoder(fbb, scratch_, max_bytes_).finish<M>(args...);
      const std::span bytes(reinterpret_cast<const std::byte*>(fbb.GetBufferPointer()), fbb.GetSize());
      if (bytes.size() > max_bytes_) detail::trap(TrapKind::effect_bytes, "message_bytes", max_bytes_);
      fbb.Clear();
      in_use_ = false;
      return bytes;
    }
  }

  /// Encodes a table of scalars and strings at the address that `place(bytes)` returns; see StringTable::write().
  template <Message M, class Place, class... Args>
  void write_strings(Place&& place, const Args&... args) {
    const auto write = [&](auto... values) { string_table<M>().write(max_bytes_, place, values...); };
    std::apply(write, detail::StringTable<M>::values_of(args...));
  }

  /// Returns the encoder for a fixed-size message. Its bytes() returns the size. Its write(to, fields...) encodes to a
  /// 16-byte aligned address and zero-pads to a multiple of 16.
  template <Message M>
    requires has_fixed_size<M>
  [[nodiscard]] const auto& layout_of() {
    if constexpr (StructMessage<M>) {
      static constexpr detail::StructLayout<M> layout;
      return layout;
    } else {
      static const detail::ScalarTable<detail::CreateOf<M>> layout(M::Traits::Create, builder());
      return layout;
    }
  }

 private:
  static constexpr std::size_t bookkeeping_bytes = 1U << 20U;

  template <Message M>
  [[nodiscard]] const detail::StringTable<M>& string_table() {
    const detail::Uninterruptible section;
    static const detail::StringTable<M> table(builder(), scratch_);
    return table;
  }
  [[nodiscard, gnu::noinline]] fbs::FlatWriter& builder() {
    if (in_use_) restart();
    return *fbb_;
  }
  /// Recreates the FlatBufferBuilder, which is inconsistent after an exception interrupts encoding.
  void restart() {
    fbb_.emplace(block_.bytes(), &block_);
    fbb_->ForceDefaults(true);
    in_use_ = false;
  }

  std::size_t max_bytes_;
  detail::FixedBlock block_;
  std::optional<fbs::FlatWriter> fbb_;
  detail::EncoderScratch scratch_;
  bool in_use_ = false;
};

}  // namespace lockstep
