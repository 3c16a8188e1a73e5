// SPDX-License-Identifier: Apache-2.0
#pragma once

/// SipHash-1-3 is the keyed hash of every table whose keys a client can choose. A client that lacks the secret cannot
/// compute keys that collide. See Aumasson and Bernstein, "SipHash: a fast short-input PRF", INDOCRYPT 2012. Python and
/// Rust use the same number of rounds. All functions are pure, and require a little-endian CPU.

#include <array>
#include <bit>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <span>

namespace lockstep {

/// The key of SipHash. Never log or print it.
using HashSecret = std::array<std::uint64_t, 2>;

/// The secret of tests. It is public, so a node never uses it. Its bytes are 0 to 15, as in the reference vectors.
inline constexpr HashSecret test_hash_secret = {0x0706050403020100, 0x0F0E0D0C0B0A0908};
/// Stands for the secret on a new member that has not yet received it.
inline constexpr HashSecret unknown_hash_secret = {};

namespace detail {

class SipState {
 public:
  explicit SipState(const HashSecret& secret)
      : v0_(secret[0] ^ 0x736F6D6570736575),
        v1_(secret[1] ^ 0x646F72616E646F6D),
        v2_(secret[0] ^ 0x6C7967656E657261),
        v3_(secret[1] ^ 0x7465646279746573) {}

  [[gnu::always_inline]] void add(std::uint64_t word) {
    v3_ ^= word;
    round();
    v0_ ^= word;
  }
  [[nodiscard, gnu::always_inline]] std::uint64_t finish() {
    v2_ ^= 0xFF;
    round();
    round();
    round();
    return v0_ ^ v1_ ^ v2_ ^ v3_;
  }

 private:
  [[gnu::always_inline]] void round() {
    v0_ += v1_;
    v1_ = std::rotl(v1_, 13) ^ v0_;
    v0_ = std::rotl(v0_, 32);
    v2_ += v3_;
    v3_ = std::rotl(v3_, 16) ^ v2_;
    v0_ += v3_;
    v3_ = std::rotl(v3_, 21) ^ v0_;
    v2_ += v1_;
    v1_ = std::rotl(v1_, 17) ^ v2_;
    v2_ = std::rotl(v2_, 32);
  }

  std::uint64_t v0_, v1_, v2_, v3_;
};

template <class Word>
[[nodiscard, gnu::always_inline]] inline std::uint64_t load_word(const std::byte* at) {
  Word word;
  std::memcpy(&word, at, sizeof word);
  return word;
}

/// Returns the last size % 8 bytes as one word. Uses overlapping loads instead of a loop.
[[nodiscard, gnu::always_inline]] inline std::uint64_t load_tail(const std::byte* data, std::size_t size) {
  const std::size_t count = size % 8;
  if (count == 0) return 0;
  if (size >= 8) return load_word<std::uint64_t>(data + size - 8) >> (64 - 8 * count);
  if (size >= 4) return load_word<std::uint32_t>(data) | load_word<std::uint32_t>(data + size - 4) << 8 * (size - 4);
  const auto byte = [data](std::size_t at) { return load_word<std::uint8_t>(data + at) << 8 * at; };
  return byte(0) | byte(size / 2) | byte(size - 1);
}

}  // namespace detail

/// Hashes `bytes`. If their number is a constant, the call compiles to code without branches.
[[nodiscard, gnu::always_inline]] inline std::uint64_t siphash13(const HashSecret& secret,
                                                                 std::span<const std::byte> bytes) {
  detail::SipState state(secret);
  const std::size_t size = bytes.size();
  for (std::size_t at = 0; at + 8 <= size; at += 8) state.add(detail::load_word<std::uint64_t>(bytes.data() + at));
  state.add(std::uint64_t{size} << 56 | detail::load_tail(bytes.data(), size));
  return state.finish();
}

/// The sizes of keys that siphash13_each() takes.
template <std::size_t key_bytes>
concept IsVectorKeySize = key_bytes == 4 || key_bytes == 8 || key_bytes == 16;

/// Hashes each `key_bytes` of `keys`, and stores the low halves of the results in `hashes`, which must have room for
/// them. It hashes four keys at a time if the CPU has AVX2 or AVX-512. The results are the same on every CPU.
template <std::size_t key_bytes>
  requires IsVectorKeySize<key_bytes>
void siphash13_each(const HashSecret& secret, std::span<const std::byte> keys, std::uint32_t* hashes);

}  // namespace lockstep
