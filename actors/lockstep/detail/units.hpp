// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Arenas, undo logs and messages are all laid out in *units* of 16 bytes. These functions copy such data.

#include <cstddef>
#include <cstring>
#include <span>

namespace lockstep {

inline constexpr std::size_t page_bytes = 4096;

/// Rounds `bytes` up to a multiple of 16.
[[nodiscard]] constexpr std::size_t padded_bytes(std::size_t bytes) {
  return (bytes + 15) / 16 * 16;
}

/// Copies `bytes`, which is a positive multiple of 16. For a few units, this is faster than a call to memcpy().
[[gnu::always_inline]] inline void copy_units(std::byte* to, const std::byte* from, std::size_t bytes) {
  if (__builtin_constant_p(bytes)) return static_cast<void>(std::memcpy(to, from, bytes));
  do {
    asm("" : "+r"(bytes));  // Keeps the compiler from turning the loop into a call.
    std::memcpy(to + bytes - 16, from + bytes - 16, 16);
  } while ((bytes -= 16) != 0);
}

/// Zeroes `bytes`, which is a positive multiple of 16.
[[gnu::always_inline]] inline void zero_units(std::byte* to, std::size_t bytes) {
  if (__builtin_constant_p(bytes) && bytes <= 64) return static_cast<void>(std::memset(to, 0, bytes));
  do {
    asm("" : "+r"(bytes));
    std::memset(to + bytes - 16, 0, 16);
  } while ((bytes -= 16) != 0);
}

/// Copies `from` to `to`, and adds zeros up to a multiple of 16 bytes.
inline void copy_padded(std::byte* to, std::span<const std::byte> from) {
  if (from.empty()) return;
  std::memset(to + padded_bytes(from.size()) - 16, 0, 16);
  std::memcpy(to, from.data(), from.size());
}

}  // namespace lockstep
