// SPDX-License-Identifier: Apache-2.0
#include "runtime/memory/shard_memory.hpp"

#include <doctest/doctest.h>

#include <algorithm>
#include <cstring>
#include <random>
#include <vector>

#include "base/testing/results.hpp"

namespace lockstep::shard_memory_test {

using lockstep::page_bytes;
using lockstep::xxh3_128;

constexpr std::uint64_t small_shard_bytes = std::uint64_t{64} << 20;
constexpr std::uint64_t arena_bytes = 600 * page_bytes;

struct Fixture {
  explicit Fixture(std::uint64_t image_bytes = small_shard_bytes, std::uint32_t colour = 0)
      : log(1 << 16), barrier(log), memory(std::move(*ShardMemory::make(image_bytes, barrier, colour))) {}

  Arena& create(std::uint64_t capacity = arena_bytes) {
    const auto index = must(memory->create_arena(capacity));
    return memory->arena(index);
  }

  std::vector<std::byte> log;
  WriteBarrier barrier;
  std::unique_ptr<ShardMemory> memory;
};

void store(Arena& arena, Link block, std::uint32_t at, std::uint64_t value) {
  arena.before_write(arena.at(block) + at, sizeof value);
  std::memcpy(arena.at(block) + at, &value, sizeof value);
}

/// Reference implementation that hashes every page of every arena.
Digest digest_from_scratch(ShardMemory& memory) {
  const auto root_of = [](const std::vector<Digest>& leaves) {
    std::vector<Digest> storage(HashTree::storage_digests(leaves.size()));
    HashTree tree(storage, leaves.size());
    tree.resize(leaves.size(), {});
    for (std::size_t leaf = 0; leaf < leaves.size(); ++leaf) tree.set_leaf(leaf, leaves[leaf]);
    tree.update(std::vector<std::uint64_t>((leaves.size() + 63) / 64, UINT64_MAX));
    return tree.root();
  };
  std::vector<Digest> arenas;
  for (std::uint32_t index = 0; index < memory.arena_count(); ++index) {
    std::vector<Digest> pages;
    const auto image = memory.arena(index).image();
    for (std::size_t begin = 0; begin < image.size(); begin += page_bytes) {
      pages.push_back(xxh3_128(image.subspan(begin, std::min(page_bytes, image.size() - begin))));
    }
    arenas.push_back(root_of(pages));
  }
  return root_of(arenas);
}

struct Block {
  std::uint32_t arena;
  Link link;
  std::uint32_t bytes;
};

/// Simulates a handler: may create an arena, then allocates, writes and frees at random, and commits or rolls back.
void random_step(Fixture& fixture, std::mt19937_64& random, std::vector<Block>& blocks) {
  ShardMemory& memory = *fixture.memory;
  const std::vector<Block> before = blocks;
  const bool creates = memory.arena_count() == 0 || random() % 50 == 0;
  if (creates) fixture.create(random() % 2 == 0 ? page_bytes : arena_bytes);
  const auto index = creates ? memory.arena_count() - 1 : static_cast<std::uint32_t>(random() % memory.arena_count());
  Arena& arena = memory.arena(index);
  bool trapped = random() % 4 == 0;
  try {
    for (std::uint64_t left = random() % 10; left > 0; --left) {
      const std::uint64_t what = random() % 4;
      const auto mine = std::ranges::find(blocks, index, &Block::arena);
      if (what == 0 || mine == blocks.end()) {
        const auto bytes = static_cast<std::uint32_t>(random() % 20'000 + 8);
        blocks.push_back({index, arena.allocate(bytes), bytes});
      } else if (what == 1) {
        arena.free(mine->link, mine->bytes);
        blocks.erase(mine);
      } else {
        const auto at = static_cast<std::uint32_t>(random() % (mine->bytes - 7));
        store(arena, mine->link, at, random());
      }
    }
  } catch (const TrapError&) {
    trapped = true;
  }
  if (!trapped) return fixture.barrier.commit();
  fixture.barrier.undo();
  if (creates) memory.undo_create();
  blocks = before;
}

TEST_CASE("shifting a shard's memory by whole cache lines does not change its digest") {
  std::vector<Digest> digests;
  for (const std::uint32_t colour : {0U, 1U, 63U, 64U, 4095U}) {
    Fixture coloured(arena_bytes, colour);
    Arena& arena = coloured.create();
    CHECK(reinterpret_cast<std::uintptr_t>(arena.at(Link{})) % page_bytes == colour % 64 * 64);
    const Link block = arena.allocate(3 * page_bytes);
    for (std::uint32_t at = 0; at < 3 * page_bytes; at += 1000) store(arena, block, at, at);
    coloured.barrier.commit();
    digests.push_back(coloured.memory->digest());
    CHECK(digests.back() == digests.front());
    CHECK(digests.back() == digest_from_scratch(*coloured.memory));
    CHECK_FALSE(coloured.memory->create_arena(page_bytes).has_value());
  }
}

TEST_CASE("the incrementally updated digest matches a full recomputation and does not depend on memory addresses") {
  for (std::uint64_t seed = 1; seed <= 3; ++seed) {
    Fixture one;
    Fixture other;
    std::mt19937_64 random(seed);
    std::mt19937_64 same_random(seed);
    std::vector<Block> blocks;
    std::vector<Block> other_blocks;
    for (int checkpoint = 0; checkpoint < 40; ++checkpoint) {
      for (int step = 0; step < 20; ++step) {
        random_step(one, random, blocks);
        random_step(other, same_random, other_blocks);
      }
      // `other` is hashed only at the end. Hashing frequency must not affect the result.
      REQUIRE(one.memory->digest() == digest_from_scratch(*one.memory));
    }
    CHECK(one.memory->arena_count() > 5);
    CHECK(other.memory->digest() == one.memory->digest());
  }
}

TEST_CASE("pages that were written and then freed have the same hash as pages that were never written") {
  Fixture fixture;
  Arena& arena = fixture.create();
  const Link block = arena.allocate(100 * page_bytes);
  fixture.barrier.commit();
  arena.free(block, 100 * page_bytes);
  fixture.barrier.commit();
  const Digest untouched = fixture.memory->digest();
  CHECK(arena.allocate(100 * page_bytes) == block);
  for (std::uint32_t at = 0; at < 100 * page_bytes; at += 512) store(arena, block, at, 1 + at);
  fixture.barrier.commit();
  CHECK(fixture.memory->digest() != untouched);
  arena.free(block, 100 * page_bytes);
  fixture.barrier.commit();
  CHECK(fixture.memory->digest() == untouched);
  CHECK(fixture.memory->page_tree(0).leaf(50) == fixture.memory->page_tree(0).leaf(51));
}

TEST_CASE("undoing the creation of an arena zeroes its memory and restores the previous digest") {
  Fixture fixture;
  Fixture never;
  for (Fixture* each : {&fixture, &never}) {
    static_cast<void>(each->create().allocate(100));
    each->barrier.commit();
  }
  CHECK(fixture.memory->digest() == never.memory->digest());
  Arena& doomed = fixture.create();
  const std::byte* const memory = doomed.at(Link{});
  store(doomed, doomed.allocate(40'000), 30'000, 7);
  fixture.barrier.undo();
  fixture.memory->undo_create();
  CHECK(fixture.memory->arena_count() == 1);
  CHECK(fixture.memory->declared_bytes() == arena_bytes);
  CHECK(std::all_of(memory, memory + arena_bytes, [](std::byte byte) { return byte == std::byte{0}; }));
  CHECK(fixture.memory->digest() == never.memory->digest());
  for (Fixture* each : {&fixture, &never}) {
    static_cast<void>(each->create(2 * arena_bytes).allocate(8));
    each->barrier.commit();
  }
  CHECK(fixture.memory->digest() == never.memory->digest());
}

TEST_CASE("comparing the hash trees of two shards finds the arena and page that differ") {
  Fixture one;
  Fixture other;
  for (Fixture* fixture : {&one, &other}) {
    for (int i = 0; i < 100; ++i) static_cast<void>(fixture->create(100 * page_bytes).allocate(90 * page_bytes));
    fixture->barrier.commit();
  }
  store(other.memory->arena(77), Arena::first_block, 50 * page_bytes, 1);
  other.barrier.commit();
  CHECK(one.memory->digest() != other.memory->digest());
  const auto arena = one.memory->arena_tree().first_difference(other.memory->arena_tree());
  REQUIRE(arena == 77);
  CHECK(one.memory->page_tree(77).first_difference(other.memory->page_tree(77)) == 50);
}

ShardMemory::Fill copy_of(std::span<const std::byte> image) {
  return [image](std::span<std::byte> into) -> lockstep::Result<void> {
    std::ranges::copy(image, into.begin());
    return {};
  };
}

TEST_CASE("arenas restored from saved contents have the same digest as the originals") {
  Fixture fixture;
  std::mt19937_64 random(9);
  std::vector<Block> blocks;
  for (int step = 0; step < 300; ++step) random_step(fixture, random, blocks);
  Fixture restored;
  for (std::uint32_t index = 0; index < fixture.memory->arena_count(); ++index) {
    Arena& arena = fixture.memory->arena(index);
    REQUIRE(restored.memory->restore_arena(arena.capacity_bytes(), arena.image().size(), copy_of(arena.image())) ==
            index);
  }
  CHECK(restored.memory->digest() == fixture.memory->digest());
  for (int step = 0; step < 100; ++step) {
    std::mt19937_64 same_random = random;
    std::vector<Block> same_blocks = blocks;
    random_step(fixture, random, blocks);
    random_step(restored, same_random, same_blocks);
  }
  CHECK(restored.memory->digest() == fixture.memory->digest());
}

TEST_CASE("restore_arena rejects saved contents that are truncated or come from an arena of another capacity") {
  Fixture fixture;
  const Arena& arena = fixture.create();
  std::vector<std::byte> image(arena.image().begin(), arena.image().end());
  CHECK(fixture.memory->restore_arena(2 * arena_bytes, image.size(), copy_of(image)).error().code ==
        lockstep::ErrorCode::corrupt);
  image.pop_back();
  CHECK(fixture.memory->restore_arena(arena_bytes, image.size(), copy_of(image)).error().code ==
        lockstep::ErrorCode::corrupt);
  CHECK(fixture.memory->arena_count() == 1);
}

TEST_CASE("an arena overwritten by replace_image has the same digest as the arena it was copied from") {
  Fixture fixture;
  Arena& arena = fixture.create();
  static_cast<void>(arena.allocate(5000));
  fixture.barrier.commit();
  Fixture other;
  static_cast<void>(other.create().allocate(64));
  other.barrier.commit();
  static_cast<void>(other.memory->digest());
  REQUIRE(other.memory->replace_image(0, arena.image().size(), copy_of(arena.image())));
  CHECK(other.memory->digest() == fixture.memory->digest());
}

/// Records the page number of each write notification.
struct Seen final : lockstep::PageObserver {
  void before_change(const std::byte* image, const std::byte* page) override {
    pages.push_back(static_cast<std::uint64_t>(page - image) / page_bytes);
  }
  std::vector<std::uint64_t> pages;
};

TEST_CASE("a page observer is notified only of the first write to a page since the last digest() call") {
  Fixture fixture;
  Arena& arena = fixture.create();
  const lockstep::Link link = arena.allocate(3 * page_bytes);
  fixture.barrier.commit();
  static_cast<void>(fixture.memory->digest());
  Seen seen;
  fixture.barrier.set_observer(&seen);
  store(arena, link, page_bytes, 7);
  store(arena, link, page_bytes + 8, 7);
  fixture.barrier.commit();
  store(arena, link, page_bytes, 8);
  fixture.barrier.undo();
  CHECK(seen.pages == std::vector<std::uint64_t>{1});
  static_cast<void>(fixture.memory->digest());
  store(arena, link, page_bytes, 9);
  fixture.barrier.commit();
  fixture.barrier.set_observer(nullptr);
  store(arena, link, 2 * page_bytes, 9);
  CHECK(seen.pages == std::vector<std::uint64_t>{1, 1});
}

TEST_CASE("create_arena fails when the shard is full") {
  Fixture fixture(4 * page_bytes);
  static_cast<void>(fixture.create(3 * page_bytes));
  const auto too_much = must_fail(fixture.memory->create_arena(2 * page_bytes));
  CHECK(too_much.code == lockstep::ErrorCode::full);
  CHECK(fixture.memory->create_arena(page_bytes) == 1);
}

TEST_CASE("a shard full of single-page arenas has enough space for their dirty bitmaps and hash trees") {
  Fixture fixture(2'000 * page_bytes);
  for (int i = 0; i < 2'000; ++i) {
    static_cast<void>(fixture.create(page_bytes).allocate(64));
    fixture.barrier.commit();
  }
  CHECK(fixture.memory->digest() == digest_from_scratch(*fixture.memory));
}

}  // namespace lockstep::shard_memory_test
