// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Digest is the 128-bit XXH3 hash used for journal blocks, hash chains and actor state. It detects accidental
/// corruption and is not cryptographic. It is stored little-endian, low half first. XXH3 is stable since xxHash 0.8.0:
/// https://github.com/Cyan4973/xxHash/blob/v0.8.1/doc/xxhash_spec.md.

#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <type_traits>

namespace lockstep {

/// A sum of 128-bit products; see base/state_digest.hpp.
__extension__ using HashSum = unsigned __int128;

struct Digest {
  std::uint64_t low = 0;
  std::uint64_t high = 0;

  friend bool operator==(const Digest&, const Digest&) = default;
  [[nodiscard]] bool is_zero() const { return (low | high) == 0; }

  /// Returns 32 lower-case hex digits, high half first.
  [[nodiscard]] std::string hex() const;
  [[nodiscard]] std::string short_hex() const { return hex().substr(0, 16); }
  /// Parses the output of hex(). Returns nullopt unless `text` is exactly 32 hex digits.
  [[nodiscard]] static std::optional<Digest> from_hex(std::string_view text);
};
static_assert(sizeof(Digest) == 16);

[[nodiscard]] Digest xxh3_128(std::span<const std::byte> bytes, std::uint64_t seed = 0);
[[nodiscard]] std::uint64_t xxh3_64(std::span<const std::byte> bytes, std::uint64_t seed = 0);

/// XORs the halves of a 128-bit product. This is the mixing step of wyhash: https://github.com/wangyi-fudan/wyhash.
[[nodiscard, gnu::always_inline]] constexpr std::uint64_t fold_multiply(std::uint64_t a, std::uint64_t b) {
#ifdef __x86_64__
  // In a large function, g++ 12 would pass the product through the stack.
  if !consteval {
    std::uint64_t high = 0;
    asm("mul %[b]" : "+a"(a), "=d"(high) : [b] "r"(b) : "cc");
    return a ^ high;
  }
#endif
  const HashSum product = HashSum{a} * b;
  return static_cast<std::uint64_t>(product) ^ static_cast<std::uint64_t>(product >> 64U);
}

/// Computes xxh3_64() of two words inline, for hot paths. The XOR constants derive from XXH3's default secret.
[[nodiscard]] constexpr std::uint64_t xxh3_64_of(std::uint64_t first, std::uint64_t second) {
  const std::uint64_t low = first ^ 0x6782737BEA4239B9ULL;
  const std::uint64_t high = second ^ 0xAF56BC3B0996523AULL;
  std::uint64_t hash = 16 + __builtin_bswap64(low) + high + fold_multiply(low, high);
  hash = (hash ^ hash >> 37) * 0x165667919E3779F9ULL;
  return hash ^ hash >> 32;
}

/// Returns the bytes of a trivially copyable object that has no padding.
template <class T>
[[nodiscard]] std::span<const std::byte> object_bytes(const T& object) {
  static_assert(std::has_unique_object_representations_v<T>, "hashing an object with padding is not deterministic");
  return std::as_bytes(std::span<const T, 1>(&object, 1));
}

}  // namespace lockstep
