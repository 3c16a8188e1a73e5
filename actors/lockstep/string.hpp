// SPDX-License-Identifier: Apache-2.0
#pragma once

/// String is a byte string for actor state, up to 4 GiB long. Strings of at most 12 bytes are always stored inline. It
/// has no encoding and compares as unsigned bytes. Use it only inside a handler. To copy it, assign it or call clone().
/// Any modification invalidates the results of view().
///
///     lockstep::String name;
///     name = message.name();
///     if (name.view().starts_with("eu-")) ...

#include <bit>
#include <compare>
#include <concepts>
#include <string_view>

#include "lockstep/detail/compile_error.hpp"
#include "lockstep/detail/elements.hpp"
#include "lockstep/detail/text_argument.hpp"

namespace lockstep {

/// A byte string for actor state. Up to 12 bytes are stored inline, and longer text in the actor's arena. Use it only
/// inside a handler.
class alignas(8) String {
 public:
  String() = default;
  String(std::string_view text) { assign(text); }
  String(const char* text) { assign(text); }
  /// Takes a string field of a message, as do the functions below. An absent field is an empty text.
  String(const detail::MessageString auto* field) { assign(field); }
  String(String&& other) noexcept { swap(other); }
  String& operator=(String&& other) noexcept {
    if (this != &other) {
      clear();
      swap(other);
    }
    return *this;
  }
  LOCKSTEP_DELETE_COPY(String);
  String& operator=(const String& other) { return *this = other.view(); }
  ~String() { free_block(); }

  [[nodiscard]] String clone() const { return String(view()); }

  /// Returns the bytes, without a terminating zero. Modifying or moving the string invalidates the result.
  [[nodiscard]] std::string_view view() const { return {detail::invalidatable(chars(), size_), size_}; }
  operator std::string_view() const { return view(); }
  [[nodiscard]] std::size_t size() const { return size_; }
  [[nodiscard]] bool empty() const { return size_ == 0; }

  /// Replaces the contents. `text` may point into this string.
  void assign(detail::TextArgument text) {
    if (text.size() > capacity()) return replace(text, {});
    if (size_ > inline_bytes && text.size() <= inline_bytes) return shrink_to_inline(text);
    if (size_ > inline_bytes && Arena::current().should_replace(size_)) return replace(text, {});
    write(0, text);
    set_size(text.size());
  }
  String& operator=(std::string_view text) {
    assign(text);
    return *this;
  }
  String& operator=(std::convertible_to<const char*> auto text) { return *this = std::string_view(text); }
  String& operator=(const detail::MessageString auto* field) {
    assign(field);
    return *this;
  }
  /// `text` may point into this string.
  void append(detail::TextArgument text) {
    const std::size_t size = size_ + text.size();
    if (size > capacity()) return replace(view(), text);
    write(size_, text);
    size_ = static_cast<std::uint32_t>(size);
  }
  String& operator+=(detail::TextArgument text) {
    append(text);
    return *this;
  }
  void push_back(char c) { append({&c, 1}); }
  /// Shortens the string to at most `size` bytes.
  void truncate(std::size_t size) {
    if (size < size_) assign(view().substr(0, size));
  }
  /// Empties the string and frees its memory.
  void clear() noexcept {
    free_block();
    detail::invalidate(bytes_, 1);
    std::memset(bytes_, 0, sizeof bytes_);
    size_ = 0;
  }

  friend bool operator==(const String& a, const std::same_as<String> auto& b) { return a.view() == b.view(); }
  friend bool operator==(const String& a, std::string_view b) { return a.view() == b; }
  friend bool operator==(const String& a, const detail::MessageString auto* b) {
    return a.view() == std::string_view(detail::TextArgument(b));
  }
  friend std::strong_ordering operator<=>(const String& a, const std::same_as<String> auto& b) {
    return a.view() <=> b.view();
  }
  friend std::strong_ordering operator<=>(const String& a, std::string_view b) { return a.view() <=> b; }

 private:
  static constexpr std::size_t inline_bytes = 12;
  static constexpr std::size_t min_released_bytes = 128;  // A string up to this size keeps its block when it shrinks.
  struct Block {  // Describes a long string's allocation. Stored in bytes_ in place of the inline text.
    BlockRef ref;
    std::uint32_t capacity_bytes;
    std::uint32_t zero;
  };
  static_assert(sizeof(Block) == inline_bytes);

  [[nodiscard, gnu::always_inline]] Block block() const { return std::bit_cast<Block>(bytes_); }
  [[nodiscard]] std::size_t capacity() const { return size_ > inline_bytes ? block().capacity_bytes : inline_bytes; }
  [[nodiscard, gnu::always_inline]] char* chars() {
    return size_ > inline_bytes ? detail::block_at<char>(block().ref) : bytes_;
  }
  [[nodiscard, gnu::always_inline]] const char* chars() const {
    return size_ > inline_bytes ? detail::block_at<char>(block().ref) : bytes_;
  }
  void free_block() noexcept {
    if (size_ > inline_bytes) detail::free_block(block().ref, block().capacity_bytes);
  }

  void write(std::size_t at, std::string_view text) {
    if (text.empty()) return;
    char* const to = chars() + at;
    detail::record_write(to, text.size());
    std::memmove(to, text.data(), text.size());
    detail::invalidate(to - at, 1);
  }
  /// Sets the size and zeroes any removed bytes. The old and new sizes must both fit inline, or both not fit.
  void set_size(std::size_t size) {
    if (size < size_) {
      if (size_ > min_released_bytes && size <= block().capacity_bytes / 4 && shrink_block(size)) return;
      detail::record_write(chars() + size, size_ - size);
      detail::zero(chars() + size, size_ - size);
      if constexpr (detail::is_test_build) detail::invalidate(chars(), 1);
    }
    size_ = static_cast<std::uint32_t>(size);
  }
  /// Moves the first `size` bytes to a block that fits them. Returns false if the string keeps its block.
  [[gnu::noinline]] bool shrink_block(std::size_t size) {
    if (!Arena::current().should_shrink_to(detail::fitting_capacity<char>(size))) return false;
    replace(view().substr(0, size), {});
    return true;
  }
  void shrink_to_inline(std::string_view text) {
    char bytes[inline_bytes] = {};
    text.copy(bytes, inline_bytes);
    const auto size = static_cast<std::uint32_t>(text.size());
    free_block();
    std::memcpy(bytes_, bytes, sizeof bytes);
    size_ = size;
  }
  /// Replaces the contents with `head` + `tail` in a new block.
  void replace(std::string_view head, std::string_view tail) {
    const std::size_t size = head.size() + tail.size();
    const Block fresh = {{}, detail::fitting_capacity<char>(size + (tail.empty() ? 0 : size / 2)), 0};
    const BlockRef ref = detail::allocate_block(fresh.capacity_bytes, size);
    char* const to = detail::block_at<char>(ref);
    head.copy(to, head.size());
    tail.copy(to + head.size(), tail.size());
    free_block();
    detail::invalidate(bytes_, 1);
    const Block block = {ref, fresh.capacity_bytes, 0};
    std::memcpy(bytes_, &block, sizeof block);
    size_ = static_cast<std::uint32_t>(size);
  }
  void swap(String& other) noexcept {
    detail::invalidate(bytes_, 1);
    detail::invalidate(other.bytes_, 1);
    std::swap(size_, other.size_);
    std::swap(bytes_, other.bytes_);
  }

  std::uint32_t size_ = 0;
  char bytes_[inline_bytes] = {};
};
static_assert(sizeof(String) == 16);

template <>
struct ContainerTraits<String> {
  static constexpr std::string_view kind = "string/1";
  static constexpr std::uint64_t parameter = 0;
  using Elements = TypeList<>;
};

}  // namespace lockstep
