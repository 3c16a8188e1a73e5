// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Defines the hash of all actor state, live or in a snapshot. An arena is one actor's memory, a shard is a group of
/// actors, and the genesis digest is the hash of the journal's first record.
///
///     line    64 aligned bytes of an arena. NH (Black et al., Crypto 1999) compresses them to 128 bits, which two
///             XXH3-64 hashes then mix with the line's offset. A line of zeros has the zero digest.
///     arena   Sum of its lines; the last line is padded with zeros. An arena of up to one page is hashed whole.
///     shard   Sum over its arenas of the XXH3-128 of the arena's digest, seeded with the arena's number.
///     state   XXH3-128 of the genesis digest followed by the shard digests.
///
/// Digests are summed by adding their 64-bit halves separately, modulo 2^64. When a line changes, only its term of the
/// sum is replaced, so the cost of an update does not depend on the size of the state (AdHash: Bellare and Micciancio,
/// Eurocrypt 1997). The hash detects faults, but not a deliberate collision.
///
/// shard_memory.hpp maintains the sums incrementally. StateDigest computes them in one pass and is not thread-safe.

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "lockstep/detail/digest.hpp"

namespace lockstep {

/// Version of the hash definition above, and of the layout of each shard's internal data, such as its session table.
/// The journal's first record stores this number.
inline constexpr std::uint32_t state_hash_version = 2;
inline constexpr std::size_t state_line_bytes = 64;
inline constexpr std::size_t state_page_bytes = 64 * state_line_bytes;

inline void operator+=(Digest& sum, const Digest& term) {
  sum = {sum.low + term.low, sum.high + term.high};
}
inline void operator-=(Digest& sum, const Digest& term) {
  sum = {sum.low - term.low, sum.high - term.high};
}

/// Returns the sum of the hashes of selected 64-byte lines of `page`. Bit i of `lines` selects line i. `offset` is the
/// position of the page in its arena.
[[nodiscard]] Digest hash_lines(const std::byte* page, std::uint64_t offset, std::uint64_t lines);
/// Returns the contribution of arena number `index` to its shard's digest, which is a sum over all arenas.
[[nodiscard]] inline Digest shard_term(std::uint64_t index, const Digest& arena) {
  return xxh3_128(object_bytes(arena), index);
}

/// Returns the hash of all actor state, computed from the hash of the journal's first record and each shard's hash.
[[nodiscard]] Digest state_root(const Digest& genesis, std::span<const Digest> shards);
[[nodiscard]] Digest effects_root(std::span<const Digest> shards);
/// Returns the hash of one arena, given its used bytes.
[[nodiscard]] Digest arena_digest(std::span<const std::byte> image);

/// Computes each shard's state hash from its actors' memory pages. Add the pages in order, by shard and then by actor.
class StateDigest {
 public:
  /// Starts hashing one actor's memory (its arena). `image_bytes` is the used size and must be positive.
  void begin_arena(std::uint64_t image_bytes) { left_ = image_bytes_ = image_bytes; }
  /// Adds the arena's next pages. Only the arena's last page may be short.
  void add_pages(std::span<const std::byte> pages);
  /// Returns the arena's digest. All its pages must have been added.
  [[nodiscard]] Digest end_arena();
  void end_shard();
  [[nodiscard]] std::span<const Digest> shards() const { return shards_; }
  /// Returns the number of bytes of the current arena that have not been added yet.
  [[nodiscard]] std::uint64_t left_bytes() const { return left_; }

 private:
  Digest arena_;
  Digest shard_;
  std::uint64_t arena_index_ = 0;
  std::uint64_t image_bytes_ = 0;
  std::vector<Digest> shards_;
  std::uint64_t left_ = 0;
};

}  // namespace lockstep
