// SPDX-License-Identifier: Apache-2.0
#pragma once

/// MessageBuilder encodes a message from one argument per field, as described in docs/reference/messages.md:
///
///     builder.encode<Order>(7u, "limit", std::span(legs));
///
/// It may allocate for the first message of a type and for the longest vector so far, but not otherwise. Not
/// thread-safe.

#include <flatbuffers/flatbuffers.h>

#include <cstddef>
#include <cstdint>
#include <cstring>
#include <memory>
#include <new>
#include <optional>
#include <span>
#include <tuple>
#include <type_traits>
#include <utility>

#include "lockstep/detail/message.hpp"
#include "lockstep/detail/scalar_table.hpp"
#include "lockstep/detail/string_table.hpp"
#include "lockstep/detail/table_encoder.hpp"
#include "lockstep/detail/uninterruptible.hpp"
#include "lockstep/trap.hpp"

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
    ::new (static_cast<void*>(to)) M(args...);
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
