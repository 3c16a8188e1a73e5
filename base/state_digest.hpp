// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Defines the Merkle hash of all actor state, live or in a snapshot. An arena is one actor's memory, a shard is a
/// group of actors, and the genesis digest is the hash of the journal's first record.
///
///     page    XXH3-128 of its bytes, up to the end of the used part of the arena.
///     tree    Level k has ceil(leaves / 64^k) nodes. Each is the XXH3-128 of up to 64 children, seeded with k.
///             The root is the first level with one digest. An empty tree has the zero digest.
///     arena   Tree root over its pages.
///     shard   Tree root over its arenas.
///     state   XXH3-128 of the genesis digest followed by the shard digests.
///
/// hash_tree.hpp maintains these trees incrementally. StateDigest computes them in one pass and is not thread-safe.

#include <array>
#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "lockstep/detail/digest.hpp"

namespace lockstep {

inline constexpr std::uint64_t tree_fanout = 64;
inline constexpr std::size_t state_page_bytes = 4096;

/// Returns the hash of an inner node. Level 1 is directly above the leaves.
[[nodiscard]] inline Digest tree_node(std::span<const Digest> children, unsigned level) {
  return xxh3_128(std::as_bytes(children), level);
}

/// Returns the hash of all actor state, computed from the hash of the journal's first record and each shard's hash.
[[nodiscard]] Digest state_root(const Digest& genesis, std::span<const Digest> shards);
[[nodiscard]] Digest effects_root(std::span<const Digest> shards);
/// Returns the hash of one arena, given its used bytes.
[[nodiscard]] Digest arena_digest(std::span<const std::byte> image);

/// Computes a Merkle tree's root hash from a stream of leaf hashes.
class TreeDigest {
 public:
  void add(Digest leaf);
  /// Returns the root hash and resets the tree.
  [[nodiscard]] Digest finish();

 private:
  struct Level {
    std::array<Digest, tree_fanout> digests;
    std::uint32_t used = 0;
    std::uint64_t total = 0;
  };
  void push(std::size_t level, Digest digest);

  std::vector<Level> levels_;
};

/// Computes each shard's state hash from its actors' memory pages. Add the pages in order, by shard and then by actor.
class StateDigest {
 public:
  /// Starts hashing one actor's memory (its arena). `image_bytes` is the used size and must be positive.
  void begin_arena(std::uint64_t image_bytes) { left_ = image_bytes; }
  /// Adds the arena's next pages. Only the arena's last page may be short.
  void add_pages(std::span<const std::byte> pages);
  /// Returns the arena's digest. All its pages must have been added.
  [[nodiscard]] Digest end_arena();
  void end_shard() { shards_.push_back(arenas_.finish()); }
  [[nodiscard]] std::span<const Digest> shards() const { return shards_; }
  /// Returns the number of bytes of the current arena that have not been added yet.
  [[nodiscard]] std::uint64_t left_bytes() const { return left_; }

 private:
  TreeDigest pages_;
  TreeDigest arenas_;
  std::vector<Digest> shards_;
  std::uint64_t left_ = 0;
};

}  // namespace lockstep
