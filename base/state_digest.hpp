// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Defines the hash of all actor state, live or in a snapshot. An arena is one actor's memory, a shard is a group of
/// actors, and the genesis digest is the hash of the journal's first record.
///
///     unit    16 aligned bytes (a, b) of a page. Its term is (a + k) * (b + l) - k * l, with additions modulo 2^64.
///             The keys k and l depend on the unit's place in its page. A unit of zeros has the term 0.
///     page    4096 aligned bytes of an arena. The sum of its terms modulo 2^128 is NH (Black et al., "UMAC",
///             Crypto 1999). Two different pages have the same sum for at most one in 2^64 choices of the keys.
///     arena   Sum of its pages modulo 2^128, each multiplied by an odd 64-bit weight (a multilinear hash: Carter and
///             Wegman, 1979).
///     shard   Sum of its arenas, each multiplied by a weight for the arena's number, plus the digest of the shard's
///             tables (its deferred messages, open sessions and stored replies). The halves are added separately.
///     state   XXH3-128 of the genesis digest followed by the shard digests.
///
/// The bounds below are probabilities over the keys and weights that two different inputs have the same hash. They
/// treat those constants as random, and XXH3 as a random function.
///
///     page    2^-64. NH has this bound for any fixed difference of two sums, not only for zero.
///     arena   2^-57. A weight does not hide a difference of pages unless a high power of two divides it.
///     shard   n * 2^-49, if n arenas differ. The same argument applies again, and up to n carries are lost.
///     tables  2^-63 for each stored reply that differs. Their digest is a sum of reduced hashes.
///
/// No bound holds for a part of a sum, or for the sum of its halves. Use reduce() to shorten one.
///
/// A write replaces only its own terms of these sums, so its cost does not depend on the size of the state. The keys
/// are public: the hash detects faults, but not a deliberate collision.
///
/// Arena and ShardMemory maintain the sums incrementally. StateDigest computes them in one pass and is not thread-safe.

#include <array>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <span>
#include <vector>

#include "lockstep/detail/digest.hpp"

namespace lockstep {

/// Version of the hash definition above, of the layout of an arena and of the assignment of actors to shards. The
/// journal's first record stores this number.
inline constexpr std::uint32_t state_hash_version = 4;
inline constexpr std::size_t state_page_bytes = 4096;

/// Adds or subtracts the halves separately, modulo 2^64.
inline void operator+=(Digest& sum, const Digest& term) {
  sum = {sum.low + term.low, sum.high + term.high};
}
inline void operator-=(Digest& sum, const Digest& term) {
  sum = {sum.low - term.low, sum.high - term.high};
}

/// The keys of NH: the first outputs of SplitMix64 (Steele et al., OOPSLA 2014), seeded with the fraction of pi. With
/// the seed 0, some keys would be twice another, so changes of +2 and -1 could cancel.
inline constexpr auto nh_keys = [] {
  std::array<std::uint64_t, state_page_bytes / 8> keys{};
  std::uint64_t state = 0x243F6A8885A308D3U;
  for (std::uint64_t& key : keys) {
    key = state += 0x9E3779B97F4A7C15U;
    key = (key ^ key >> 30U) * 0xBF58476D1CE4E5B9U;
    key = (key ^ key >> 27U) * 0x94D049BB133111EBU;
    key ^= key >> 31U;
  }
  return keys;
}();

/// The keys for the unit at byte `offset` of a page are at this address plus `offset`.
[[nodiscard]] inline const std::byte* nh_key_bytes() {
  return reinterpret_cast<const std::byte*>(nh_keys.data());
}

/// Returns NH's product for the 16 bytes at `unit` and the two keys at `key_pair`.
[[nodiscard, gnu::always_inline]] inline HashSum nh_product(const void* unit, const void* key_pair) {
  using Word [[gnu::may_alias, gnu::aligned(1)]] = std::uint64_t;
  const auto* const words = static_cast<const Word*>(unit);
  const auto* const keys = static_cast<const Word*>(key_pair);
  return HashSum{words[0] + keys[0]} * (words[1] + keys[1]);
}

/// Returns the weight of a page: an output of the generator wyrand, made odd. Page 0 has the weight 1.
[[nodiscard]] constexpr std::uint64_t page_weight(std::uint64_t page) {
  const std::uint64_t state = page * 0xA0761D6478BD642FU;
  return fold_multiply(state, state ^ 0xE7037ED1A0B428DBU) | 1U;
}

/// Returns the sum of the terms of `bytes`, which start at byte `offset` of a page and end inside it. `offset` is a
/// multiple of 16. An incomplete last unit is padded with zeros.
[[nodiscard]] HashSum page_sum(std::span<const std::byte> bytes, std::size_t offset = 0);
/// Returns the change of page_sum() if `old` is replaced by the bytes at `now`. Its size is a positive multiple of 16.
/// Only the units that differ are hashed.
[[nodiscard, gnu::always_inline]] inline HashSum page_sum_change(std::span<const std::byte> old, const std::byte* now,
                                                                 std::size_t offset) {
  const std::byte* const keys = nh_key_bytes() + offset;
#ifdef __x86_64__
  // For six units of which two differ, g++ 12 needs 105 instructions, and this code 75.
  Digest change;
  std::size_t at = old.size();
  asm("1: mov -16(%[now],%[at]), %%rax; mov -8(%[now],%[at]), %%rdx\n"
      "   cmp -16(%[old],%[at]), %%rax; jne 2f; cmp -8(%[old],%[at]), %%rdx; je 3f\n"
      "2: add -16(%[keys],%[at]), %%rax; add -8(%[keys],%[at]), %%rdx\n"
      "   mul %%rdx; add %%rax, %[low]; adc %%rdx, %[high]\n"
      "   mov -16(%[old],%[at]), %%rax; mov -8(%[old],%[at]), %%rdx\n"
      "   add -16(%[keys],%[at]), %%rax; add -8(%[keys],%[at]), %%rdx\n"
      "   mul %%rdx; sub %%rax, %[low]; sbb %%rdx, %[high]\n"
      "3: sub $16, %[at]; jnz 1b"
      : [low] "+&r"(change.low), [high] "+&r"(change.high), [at] "+&r"(at)
      : [old] "r"(old.data()), [now] "r"(now), [keys] "r"(keys)
      : "rax", "rdx", "cc", "memory");
  return HashSum{change.high} << 64U | change.low;
#else
  HashSum change = 0;
  for (std::size_t at = 0; at != old.size(); at += 16) {
    if (std::memcmp(&old[at], now + at, 16) != 0)
      change += nh_product(now + at, keys + at) - nh_product(&old[at], keys + at);
  }
  return change;
#endif
}
/// Returns the weighted sum of the pages of `image`.
[[nodiscard]] HashSum image_sum(std::span<const std::byte> image);

[[nodiscard]] constexpr Digest to_digest(HashSum sum) {
  return {static_cast<std::uint64_t>(sum), static_cast<std::uint64_t>(sum >> 64U)};
}
/// Shortens a sum to 64 bits with XXH3-64, which adds 2^-64 to its bound. The result is not linear in the input, so
/// several results may be added.
[[nodiscard]] constexpr std::uint64_t reduce(const Digest& sum) {
  return xxh3_64_of(sum.low, sum.high);
}
/// Returns the hash of one arena, given its used bytes.
[[nodiscard]] inline Digest arena_digest(std::span<const std::byte> image) {
  return to_digest(image_sum(image));
}
/// Returns the contribution of arena number `index` to its shard's digest.
[[nodiscard]] inline Digest shard_term(std::uint64_t index, const Digest& arena) {
  return to_digest((HashSum{arena.high} << 64U | arena.low) * page_weight(~index));
}

/// Returns the hash of all actor state, computed from the hash of the journal's first record and each shard's hash.
[[nodiscard]] Digest state_root(const Digest& genesis, std::span<const Digest> shards);
[[nodiscard]] Digest effects_root(std::span<const Digest> shards);

/// Computes each shard's state hash from the images of a snapshot. Add the pages in order, by shard and then by image.
class StateDigest {
 public:
  /// Starts hashing an image. `image_bytes` must be positive.
  void begin_arena(std::uint64_t image_bytes) { left_ = image_bytes_ = image_bytes; }
  /// Adds the image's next pages. Only its last page may be short.
  void add_pages(std::span<const std::byte> pages);
  /// Returns the image's digest. All its pages must have been added. `actor_type` is 0 for the image of a shard's
  /// tables, whose bytes are not a term of the shard's digest.
  [[nodiscard]] Digest end_arena(std::uint32_t actor_type);
  void end_shard(std::uint64_t tables_digest);
  [[nodiscard]] std::span<const Digest> shards() const { return shards_; }
  /// Returns the number of bytes of the current image that have not been added yet.
  [[nodiscard]] std::uint64_t left_bytes() const { return left_; }

 private:
  HashSum arena_ = 0;
  Digest shard_;
  std::uint64_t arena_index_ = 0;
  std::uint64_t image_bytes_ = 0;
  std::vector<Digest> shards_;
  std::uint64_t left_ = 0;
};

}  // namespace lockstep
