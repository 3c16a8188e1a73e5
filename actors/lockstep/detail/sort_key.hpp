// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A SortKey encodes a sequence of values so that its bytes compare as the values do, like the tuples of FoundationDB.
/// It is an entry of an index over actors, or a bound of such entries. It is never saved or sent.
///
///     number        8 bytes, big-endian
///     text          its bytes, with 00 FF for each zero, and then 00 00
///     integer key   as a number
///     string key    its bytes, which include no zero, and then 00 and their count
///
/// No encoded value is a prefix of another, so inverting its bits reverses the order. The key of the actor comes last.

#include <bit>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <string_view>
#include <vector>

#include "lockstep/address.hpp"

namespace lockstep::detail {

/// Allocates memory only for more than 96 bytes.
class SortKey {
 public:
  [[nodiscard]] std::string_view view() const { return {heap_.empty() ? inline_ : heap_.data(), size_}; }
  void clear() { size_ = 0; }

  void append_bytes(std::string_view bytes) { bytes.copy(extend(bytes.size()), bytes.size()); }
  void append_number(std::uint64_t number) {
    const std::uint64_t swapped = std::byteswap(number);
    std::memcpy(extend(sizeof swapped), &swapped, sizeof swapped);
  }
  void append_text(std::string_view text, bool is_descending);
  void append_actor(const Address& actor);

  /// These two functions return the key that append_actor() has put at the end of `entry`.
  [[nodiscard]] static std::uint64_t integer_key_of(std::string_view entry) {
    std::uint64_t swapped = 0;
    std::memcpy(&swapped, &entry[entry.size() - sizeof swapped], sizeof swapped);
    return std::byteswap(swapped);
  }
  [[nodiscard]] static std::string_view string_key_of(std::string_view entry) {
    const std::size_t length = static_cast<std::uint8_t>(entry.back());
    return entry.substr(entry.size() - 2 - length, length);
  }

 private:
  [[nodiscard]] char* data() { return heap_.empty() ? inline_ : heap_.data(); }
  /// Adds `bytes` at the end, and returns their address.
  [[nodiscard]] char* extend(std::size_t bytes) {
    const std::size_t offset = size_;
    if (offset + bytes > sizeof inline_) reserve(offset + bytes);
    size_ = offset + bytes;
    return data() + offset;
  }
  void reserve(std::size_t bytes);

  std::size_t size_ = 0;
  char inline_[96] = {};
  std::vector<char> heap_;  // Replaces inline_, unless it is empty.
};

}  // namespace lockstep::detail
