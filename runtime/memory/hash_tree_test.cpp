// SPDX-License-Identifier: Apache-2.0
#include "runtime/memory/hash_tree.hpp"

#include <doctest/doctest.h>

#include <algorithm>
#include <random>
#include <span>
#include <vector>

#include "base/state_digest.hpp"

namespace lockstep::hash_tree_test {

using lockstep::xxh3_128;

/// Reference implementation that recomputes every level.
Digest root_from_scratch(std::vector<Digest> digests) {
  if (digests.empty()) return {};
  for (std::uint64_t level = 1; digests.size() > 1; ++level) {
    std::vector<Digest> parents;
    for (std::size_t first = 0; first < digests.size(); first += 64) {
      const std::size_t count = std::min<std::size_t>(64, digests.size() - first);
      parents.push_back(xxh3_128(std::as_bytes(std::span(digests).subspan(first, count)), level));
    }
    digests = parents;
  }
  return digests[0];
}

TEST_CASE("an update hashes only changed and added leaves, and its root matches a full recomputation") {
  std::mt19937_64 random(1);
  HashTree tree;
  std::vector<Digest> leaves;
  for (std::uint64_t round = 0; round < 200; ++round) {
    const std::uint64_t before = leaves.size();
    const std::uint64_t changes = before == 0 ? 0 : random() % 4;
    for (std::uint64_t i = 0; i < changes; ++i) {
      const std::uint64_t leaf = random() % before;
      leaves[leaf] = {random(), leaf};
      tree.mark(leaf);
    }
    const std::uint64_t magnitude = random() % (1 + round / 11);
    if (round % 2 == 0) leaves.resize(random() % (std::uint64_t{2} << magnitude), {round, 7});
    if (round % 7 == 0) leaves.resize(leaves.size() / 64 * 64);
    tree.reserve(leaves.size() + random() % 100);
    std::uint64_t hashed = 0;
    const Digest root = tree.update(leaves.size(), [&](std::uint64_t leaf) {
      ++hashed;
      return leaves.at(leaf);
    });
    REQUIRE(root == root_from_scratch(leaves));
    REQUIRE(hashed <= changes + leaves.size() - std::min(before, leaves.size()));
  }
}

TEST_CASE("the streaming TreeDigest computes the same root hash as the reference implementation") {
  lockstep::TreeDigest digest;
  std::vector<Digest> leaves;
  for (const unsigned count : {0U, 1U, 2U, 63U, 64U, 65U, 127U, 128U, 129U, 4095U, 4096U, 4097U, 9000U}) {
    while (leaves.size() < count) leaves.push_back({leaves.size(), 7});
    for (const Digest& leaf : leaves) digest.add(leaf);
    CHECK_MESSAGE(digest.finish() == root_from_scratch(leaves), count, " leaves");
  }
}

}  // namespace lockstep::hash_tree_test
