// SPDX-License-Identifier: Apache-2.0
#include "runtime/memory/shard_memory.hpp"

#include <doctest/doctest.h>
#include <sys/resource.h>

#include <algorithm>
#include <cstring>
#include <random>
#include <set>
#include <vector>

#include "base/state_digest.hpp"
#include "base/testing/results.hpp"
#include "runtime/memory/frozen_memory.hpp"

namespace lockstep::shard_memory_test {

constexpr std::uint64_t arena_bytes = std::uint64_t{4} << 30;
using Image = std::vector<std::byte>;

void store(Arena& arena, Link block, std::uint32_t at, std::uint64_t value) {
  arena.before_write(arena.at(block) + at, sizeof value);
  std::memcpy(arena.at(block) + at, &value, sizeof value);
}

std::uint64_t load(const Arena& arena, Link block, std::uint32_t at) {
  std::uint64_t value = 0;
  std::memcpy(&value, arena.at(block) + at, sizeof value);
  return value;
}

bool same(std::span<const std::byte> one, std::span<const std::byte> other) {
  return one.size() == other.size() && std::memcmp(one.data(), other.data(), one.size()) == 0;
}

GrowingBuffer copy_of(std::span<const std::byte> image) {
  GrowingBuffer copy(image.size());
  std::ranges::copy(image, copy.data());
  return copy;
}

struct Fixture {
  struct Block {
    Link link;
    std::uint32_t bytes = 0;
    std::uint64_t value = 0;  ///< Expected contents of the last 8 bytes.
  };

  explicit Fixture(std::uint64_t seed = 1) : random(seed) {}

  Arena& create() {
    REQUIRE(memory.create(arena_bytes, 64));
    blocks.emplace_back();
    Arena& arena = memory.arena(memory.arena_count() - 1);
    REQUIRE(arena.allocate(64) == Arena::first_block);
    barrier.commit();
    return arena;
  }
  Image copy(std::uint32_t index) const { return {memory.image(index).begin(), memory.image(index).end()}; }

  /// Allocates, writes and frees blocks at random.
  void operate(Arena& arena, std::vector<Block>& live) {
    for (std::uint64_t left = random() % 12; left > 0; --left) {
      if (live.empty() || random() % 2 == 0) {
        const std::uint64_t magnitude = random() % 16;
        const auto bytes = static_cast<std::uint32_t>(random() % (1U << magnitude) + 8);
        live.push_back({arena.allocate(bytes), bytes});
      }
      std::swap(live[random() % live.size()], live.back());
      Block& block = live.back();
      REQUIRE(load(arena, block.link, block.bytes - 8) == block.value);
      REQUIRE(arena.offset_of(arena.at(block.link)) / 16 == block.link.units);
      block.value = random();
      store(arena, block.link, block.bytes - 8, block.value);
      if (random() % 3 != 0) continue;
      arena.free(block.link, block.bytes);
      live.pop_back();
    }
  }

  /// Simulates one random event: a successful handler, the deletion of an actor, a rolled-back handler or a query.
  void step() {
    if (blocks.size() < 8 || random() % 12 == 0) create();
    const auto index = static_cast<std::uint32_t>(random() % blocks.size());
    Arena& arena = memory.arena(index);
    const std::uint64_t choice = random() % 12;
    if (choice > 3) {
      operate(arena, blocks[index]);
      barrier.commit();
      if (choice > 4) return;
      memory.remove(index);
      blocks[index].swap(blocks.back());
      return blocks.pop_back();
    }
    const Image before = copy(index);
    std::vector<Block> discarded;
    if (choice == 0) {
      const QueryStep query(arena);
      operate(arena, discarded);
    } else {
      discarded = blocks[index];
      operate(arena, discarded);
      barrier.undo();
    }
    REQUIRE(same(memory.image(index), before));
  }

  std::uint64_t corrupt_pages() const {
    std::uint64_t count = 0;
    for (std::uint32_t index = 0; index < memory.arena_count(); ++index) {
      for (std::uint64_t page = 0; page < page_count(memory.image(index).size()); ++page)
        count += !memory.is_intact(index, page);
    }
    return count;
  }

  /// Compares the incremental digests and the byte count with a full recomputation.
  void check_digest() {
    REQUIRE(corrupt_pages() == 0);
    const Digest root = memory.digest();
    StateDigest state;
    std::uint64_t bytes = 0;
    for (std::uint32_t index = 0; index < memory.arena_count(); ++index) {
      bytes += memory.image(index).size();
      state.begin_arena(memory.image(index).size());
      state.add_pages(memory.image(index));
      REQUIRE(state.end_arena() == memory.arena_digests()[index]);
    }
    state.end_shard();
    REQUIRE(root == state.shards()[0]);
    REQUIRE(bytes == memory.used_bytes());
  }

  std::mt19937_64 random;
  Image log = Image(1 << 16);
  WriteBarrier barrier{log};
  ShardMemory memory{1U << 30U, barrier};
  std::vector<std::vector<Block>> blocks;
};

TEST_CASE("the digest matches a full recomputation while arenas grow, roll back and are removed") {
  for (std::uint64_t seed = 1; seed <= 5; ++seed) {
    CAPTURE(seed);
    Fixture fixture(seed);
    for (int step = 0; step < 800; ++step) {
      fixture.step();
      if (fixture.random() % 10 == 0) fixture.check_digest();
    }
  }
}

TEST_CASE("restored arenas behave like the originals, although their buffers have other sizes") {
  Fixture original;
  Fixture restored;
  for (int step = 0; step < 300; ++step) original.step();
  for (std::uint32_t index = 0; index < original.memory.arena_count(); ++index) {
    const Image image = original.copy(index);
    restored.create();
    REQUIRE(restored.memory.restore(index, image.size(), copy_of(image)));
  }
  restored.random = original.random;
  restored.blocks = original.blocks;
  for (int step = 0; step < 300; ++step) {
    REQUIRE(restored.memory.digest() == original.memory.digest());
    original.step();
    restored.step();
  }
  restored.check_digest();
}

TEST_CASE("restore rejects an image that is truncated or has another capacity") {
  Fixture fixture;
  fixture.create();
  Image image = fixture.copy(0);
  REQUIRE(fixture.memory.create(2 * arena_bytes, 64));
  CHECK(must_fail(fixture.memory.restore(1, image.size(), copy_of(image))).code == ErrorCode::corrupt);
  image.pop_back();
  CHECK(must_fail(fixture.memory.restore(0, image.size(), copy_of(image))).code == ErrorCode::corrupt);
}

TEST_CASE("an arena keeps its contents when it moves from the heap to a mapping and when the mapping grows") {
  constexpr std::uint32_t block_bytes = GrowingBuffer::mapped_bytes / 4;
  Fixture fixture;
  Arena& arena = fixture.create();
  std::vector<Link> links;
  while (links.size() < 24) {
    links.push_back(arena.allocate(block_bytes));
    store(arena, links.back(), block_bytes / 2, links.back().units);
    fixture.barrier.commit();
    if (links.size() % 5 == 0) fixture.check_digest();
  }
  for (const Link link : links) CHECK(load(arena, link, block_bytes / 2) == link.units);
}

TEST_CASE("the digest of a large arena is stable and depends on every bit of a line and on its offset") {
  Image image(2 * page_bytes + 16);
  image[64] = image[2 * page_bytes] = std::byte{7};
  // If this hash changes, increment state_hash_version.
  CHECK(arena_digest(image).hex() == "44e5c4564c525ef429d96117b5f6ccd1");
  std::set<std::uint64_t> seen{arena_digest(image).low};
  for (unsigned bit = 0; bit < 3 * 512; ++bit) {
    Image other = image;
    other[bit / 8] ^= std::byte{1} << (bit % 8);
    REQUIRE(seen.insert(arena_digest(other).low).second);
  }
}

TEST_CASE("reserving a large block does not touch its pages") {
  Fixture fixture;
  Arena& arena = fixture.create();
  const auto page_faults = [] {
    rusage usage{};
    getrusage(RUSAGE_THREAD, &usage);
    return usage.ru_minflt;
  };
  constexpr std::uint32_t pages = 16'384;
  const long before = page_faults();
  for (int i = 0; i < 2; ++i) {
    store(arena, arena.allocate(pages * page_bytes), 0, 1);
    store(arena, arena.allocate(8), 0, 2);
  }
  fixture.barrier.commit();
  static_cast<void>(fixture.memory.digest());
  CHECK(page_faults() - before < pages / 4);
}

TEST_CASE("a flipped bit is found, and changes the digest only after rehash()") {
  for (const std::uint32_t bytes : {1000U, 100'000U}) {
    Fixture fixture;
    Arena& arena = fixture.create();
    const Link block = arena.allocate(bytes);
    fixture.barrier.commit();
    const Digest correct = fixture.memory.digest();
    arena.at(block)[bytes / 2] ^= std::byte{4};
    CHECK(fixture.corrupt_pages() == 1);
    CHECK(fixture.memory.digest() == correct);
    fixture.memory.rehash(0, arena.offset_of(arena.at(block) + bytes / 2) / page_bytes);
    CHECK(fixture.memory.digest() != correct);
    CHECK(fixture.corrupt_pages() == 0);
  }
}

TEST_CASE("a write to a line of a large arena does not hide an earlier flipped bit") {
  Fixture fixture;
  Arena& arena = fixture.create();
  const Link block = arena.allocate(100'000);
  fixture.barrier.commit();
  fixture.check_digest();
  arena.at(block)[8] ^= std::byte{4};
  store(arena, block, 0, 1);
  fixture.barrier.commit();
  static_cast<void>(fixture.memory.digest());
  CHECK(fixture.corrupt_pages() == 1);
}

TEST_CASE("a checkpoint lists the arenas that changed, and a query changes none") {
  Fixture fixture;
  for (int i = 0; i < 200; ++i) fixture.create();
  fixture.check_digest();
  store(fixture.memory.arena(77), Arena::first_block, 0, 1);
  fixture.barrier.commit();
  {
    Arena& arena = fixture.memory.arena(5);
    const QueryStep query(arena);
    store(arena, arena.allocate(100), 0, 1);
    CHECK_THROWS_AS(store(arena, Arena::first_block, 0, 1), TrapError);
    detail::clear_trap();
  }
  std::vector<std::uint32_t> changed;
  static_cast<void>(fixture.memory.digest(&changed));
  CHECK(changed == std::vector<std::uint32_t>{77});
}

TEST_CASE("FrozenMemory returns the state at its checkpoint while arenas change, move and are removed") {
  for (std::uint64_t seed = 1; seed <= 20; ++seed) {
    CAPTURE(seed);
    Fixture fixture(seed);
    for (int i = 0; i < 20; ++i) fixture.create();
    for (int step = 0; step < 100; ++step) fixture.step();
    fixture.check_digest();
    std::vector<Image> images;
    for (std::uint32_t index = 0; index < fixture.memory.arena_count(); ++index) images.push_back(fixture.copy(index));
    CopyPool pool;
    FrozenMemory frozen(fixture.memory, pool);
    for (const Image& image : images) {
      for (std::uint64_t page = 0; page < page_count(image.size()); ++page, frozen.pop()) {
        for (std::uint64_t steps = fixture.random() % 6; steps > 0; --steps) fixture.step();
        if (fixture.random() % 4 == 0) static_cast<void>(fixture.memory.digest());
        REQUIRE(frozen.left_bytes() == image.size() - page * page_bytes);
        REQUIRE(same(frozen.peek(), image_page(image, page)));
      }
    }
    CHECK(frozen.done());
    CHECK(pool.used_bytes == 0);
  }
}

}  // namespace lockstep::shard_memory_test
