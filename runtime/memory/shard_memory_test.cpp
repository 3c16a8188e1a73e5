// SPDX-License-Identifier: Apache-2.0
#include "runtime/memory/shard_memory.hpp"

#include <doctest/doctest.h>
#include <sys/resource.h>

#include <algorithm>
#include <cstring>
#include <map>
#include <random>
#include <set>
#include <utility>
#include <vector>

#include "base/state_digest.hpp"
#include "base/testing/results.hpp"
#include "base/testing/skip.hpp"
#include "runtime/core/placement.hpp"
#include "runtime/memory/frozen_memory.hpp"
#include "runtime/memory/region.hpp"
#include "runtime/memory/temporary_data_limit.hpp"

namespace lockstep::shard_memory_test {

constexpr std::uint64_t arena_bytes = std::uint64_t{4} << 30;
/// Sizes of the first block. Some do not fill their size class, and some exceed a page or the smallest undo log.
constexpr std::uint32_t root_sizes[] = {64, 16, 272, 4000, 9008};
using Image = std::vector<std::byte>;

void store(Arena& arena, BlockRef block, std::uint32_t at, std::uint64_t value) {
  at % 16 <= 8 ? arena.before_fixed_write<1>(arena.at(block) + at, sizeof value)
               : arena.before_write(arena.at(block) + at, sizeof value);
  std::memcpy(arena.at(block) + at, &value, sizeof value);
}

std::uint64_t load(const Arena& arena, BlockRef block, std::uint32_t at) {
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
    BlockRef ref;
    std::uint32_t bytes = 0;
    std::uint32_t at = 0;
    std::uint64_t value = 0;  ///< Expected contents of the 8 bytes at `at`.
  };

  explicit Fixture(std::uint64_t seed = 1, std::size_t budget_bytes = 1U << 16U) : random(seed), arena(budget_bytes) {}

  std::uint32_t root_bytes(std::uint32_t index) const {
    return root_sizes[memory.owner_of(index).key % std::size(root_sizes)];
  }
  void select(std::uint32_t index) {
    memory.open(index, root_bytes(index));
    memory.attach(arena, index);
  }
  void begin(std::uint32_t index = 0) {
    select(index);
    REQUIRE(arena.begin_step(root_bytes(index)));
  }
  void create() {
    const std::uint64_t key = created++;
    REQUIRE(memory.create({7, 0, key}, arena_bytes, root_sizes[key % std::size(root_sizes)]) == blocks.size());
    blocks.emplace_back();
  }
  Image copy(std::uint32_t index) const { return {memory.image(index).begin(), memory.image(index).end()}; }

  /// Allocates, writes and frees blocks at random.
  void operate(std::vector<Block>& live) {
    for (std::uint64_t left = random() % 12; left > 0 && detail::pending_trap() == TrapKind::none; --left) {
      if (live.empty() || random() % 2 == 0) {
        const std::uint64_t magnitude = random() % 17;
        const auto bytes = static_cast<std::uint32_t>(random() % (1U << magnitude) + 8);
        live.push_back({arena.allocate(bytes), bytes, bytes - 8});
      }
      std::swap(live[random() % live.size()], live.back());
      Block& block = live.back();
      REQUIRE(load(arena, block.ref, block.at) == block.value);
      REQUIRE(arena.offset_of(arena.at(block.ref)) / 16 == block.ref.units);
      block.at = static_cast<std::uint32_t>(random() % (block.bytes - 7));
      block.value = random();
      if (random() % 4 == 0) {
        const std::size_t bytes = std::min<std::size_t>(block.bytes - block.at, random() % 6000);
        arena.before_write(arena.at(block.ref) + block.at, bytes);
        std::memset(arena.at(block.ref) + block.at, 0x5A, bytes);
      }
      store(arena, block.ref, block.at, block.value);
      if (random() % 3 != 0) continue;
      random() % 4 == 0 ? arena.free_outgrown(block.ref, block.bytes) : arena.free(block.ref, block.bytes);
      live.pop_back();
    }
  }

  /// Writes to a plain field, which needs no call to the write barrier.
  void change_root(std::uint32_t index) {
    const std::uint64_t at = random() % root_bytes(index);
    arena.first_block_data()[at] = static_cast<std::byte>(random());
  }

  /// Runs a handler without ending its step. Returns false if it fills the undo log.
  bool run_handler(std::uint32_t index, std::vector<Block>& live) {
    memory.prepare_step(index, root_bytes(index));
    memory.attach(arena, index);
    if (!arena.begin_step(root_bytes(index))) return false;
    change_root(index);
    try {
      operate(live);
    } catch (const TrapError&) {
    }
    const TrapKind trap = detail::pending_trap();
    detail::clear_trap();
    REQUIRE((trap == TrapKind::none || trap == TrapKind::write_budget));
    traps += trap == TrapKind::none ? 0 : 1;
    return trap == TrapKind::none;
  }

  /// Ends the step of a handler. Returns true if the arena has stayed closed.
  bool commit() {
    bool has_stayed_closed = false;
    memory.commit(arena, [&](bool is_hashed) {
      arena.commit();
      has_stayed_closed = is_hashed;
    });
    if (has_stayed_closed) REQUIRE(to_digest(arena.sum()) == arena_digest(arena.image()));
    return has_stayed_closed;
  }
  /// Begins a handler that changes only a plain field.
  void begin_plain_handler(std::uint32_t index) {
    memory.prepare_step(index, root_bytes(index));
    memory.attach(arena, index);
    REQUIRE(arena.begin_step(root_bytes(index)));
    change_root(index);
  }

  /// Simulates one random event: a query, a FinalStep, or a handler that fails, succeeds or stops its actor.
  void step() {
    if (blocks.size() < 8 || random() % 12 == 0) create();
    const auto index = static_cast<std::uint32_t>(random() % blocks.size());
    const std::uint64_t choice = random() % 14;
    const Image before = copy(index);
    std::vector<Block> live = choice == 0 ? std::vector<Block>{} : blocks[index];
    if (choice == 0) {
      memory.attach(arena, index);
      const QueryStep query(arena);
      arena.preserve(arena.first_block_data(), 16);
      arena.first_block_data()[3] ^= std::byte{1};
      operate(live);
    } else if (choice == 1) {
      select(index);
      const FinalStep final_step(arena, root_bytes(index));
      change_root(index);
      return operate(blocks[index]);
    } else if (run_handler(index, live) && choice > 4) {
      commit();
      blocks[index] = live;
      if (choice == 6) memory.replace(index, copy_of(memory.image(index)));
      if (choice > 5) return;
      memory.remove(index);
      blocks[index].swap(blocks.back());
      return blocks.pop_back();
    }
    arena.undo();
    REQUIRE(same(memory.image(index), before));
  }

  /// Returns the number of pages whose stored sum differs from a recomputation.
  std::uint64_t corrupt_pages() {
    memory.digest();
    std::uint64_t count = 0;
    for (std::uint32_t index = 0; index < memory.arena_count(); ++index) {
      for (std::uint64_t page = 0; page < page_count(memory.image(index).size()); ++page) {
        const bool is_intact = memory.sum_of(index, page) == page_sum(image_page(memory.image(index), page));
        if (is_intact != memory.is_intact(index, page)) FAIL("is_intact() is wrong for page ", page);
        count += !is_intact;
      }
    }
    return count;
  }

  /// Compares the incremental digests and the byte count with a full recomputation.
  void check_digest() {
    REQUIRE(corrupt_pages() == 0);
    StateDigest state;
    std::uint64_t bytes = 0;
    for (std::uint32_t index = 0; index < memory.arena_count(); ++index) {
      bytes += memory.image(index).size();
      state.begin_arena(memory.image(index).size());
      state.add_pages(memory.image(index));
      REQUIRE(state.end_arena(7) == memory.digest_of(index));
    }
    state.end_shard(0);
    REQUIRE(memory.digest() == state.shards()[0]);
    REQUIRE(bytes == memory.total_bytes());
  }

  std::mt19937_64 random;
  Arena arena;
  ShardMemory memory{1U << 30U, test_hash_secret};
  std::vector<std::vector<Block>> blocks;
  std::uint64_t created = 0;
  std::uint64_t traps = 0;
};

/// Returns the smallest undo budget for odd seeds.
std::size_t budget_for(std::uint64_t seed) {
  return seed % 2 == 1 ? UndoLog::min_budget_bytes : 1U << 16U;
}

TEST_CASE("an arena grows while the allocations of a slow handler are limited") {
  GrowingBuffer buffer;
  TemporaryDataLimit::set(1);
  buffer.reserve(32 << 20);
  buffer.reserve(512 << 20);
  TemporaryDataLimit::set(RLIM_INFINITY);
  CHECK(buffer.bytes().size() >= 512 << 20);
}

TEST_CASE("the digest matches a full recomputation while arenas grow, roll back and are removed") {
  for (std::uint64_t seed = 1; seed <= 6; ++seed) {
    CAPTURE(seed);
    Fixture fixture(seed, budget_for(seed));
    for (int step = 0; step < 800; ++step) {
      fixture.step();
      if (fixture.random() % 10 == 0) fixture.check_digest();
    }
    if (seed % 2 == 1) CHECK(fixture.traps > 0);
  }
}

TEST_CASE("the state does not depend on when it is hashed, or on a snapshot in progress") {
  for (std::uint64_t seed = 1; seed <= 4; ++seed) {
    CAPTURE(seed);
    Fixture quiet(seed, budget_for(seed));
    Fixture busy(seed, budget_for(seed));
    for (int round = 0; round < 50; ++round) {
      busy.memory.digest();
      CopyPool pool;
      const FrozenMemory frozen(busy.memory, pool);
      for (int step = 0; step < 10; ++step) {
        quiet.step();
        busy.step();
      }
    }
    CHECK(busy.traps == quiet.traps);
    CHECK(busy.memory.digest() == quiet.memory.digest());
  }
}

TEST_CASE("restored arenas behave like the originals, although their buffers have other sizes") {
  Fixture original;
  Fixture restored;
  for (int step = 0; step < 300; ++step) original.step();
  for (std::uint32_t index = 0; index < original.memory.arena_count(); ++index) {
    const Image image = original.copy(index);
    REQUIRE(restored.memory.restore(original.memory.owner_of(index), arena_bytes, image.size(), copy_of(image)));
  }
  restored.random = original.random;
  restored.blocks = original.blocks;
  restored.created = original.created;
  for (int step = 0; step < 300; ++step) {
    REQUIRE(restored.memory.digest() == original.memory.digest());
    original.step();
    restored.step();
  }
  restored.check_digest();
}

TEST_CASE_FIXTURE(Fixture, "restore rejects an image that is truncated or has another capacity") {
  create();
  Image image = copy(0);
  const auto rejection = [&](std::uint64_t capacity_bytes) {
    return must_fail(memory.restore({8, 0, 1}, capacity_bytes, image.size(), copy_of(image))).code;
  };
  CHECK(rejection(2 * arena_bytes) == ErrorCode::corrupt);
  image.pop_back();
  CHECK(rejection(arena_bytes) == ErrorCode::corrupt);
  CHECK(memory.arena_count() == 1);
  check_digest();
}

TEST_CASE("a full shard rejects new actors and blocks, and regains the space of a rollback") {
  ShardMemory memory(2 * Arena::initial_bytes(64), test_hash_secret);
  Arena arena(UndoLog::min_budget_bytes);
  memory.attach(arena, memory.create({7, 0, 0}, arena_bytes, 64));
  REQUIRE(arena.begin_step(64));
  static_cast<void>(arena.allocate(static_cast<std::uint32_t>(Arena::initial_bytes(64))));
  CHECK_THROWS_AS(static_cast<void>(arena.allocate(1)), TrapError);
  CHECK(detail::pending_trap() == TrapKind::shard_full);
  detail::clear_trap();
  arena.undo();
  CHECK(memory.create({7, 0, 1}, arena_bytes, 64) == 1);
  CHECK(memory.create({7, 0, 2}, arena_bytes, 64) == ShardMemory::none);
}

TEST_CASE("the directory finds every actor while buckets split and arenas are removed and renumbered") {
  for (std::uint64_t seed = 1; seed <= 3; ++seed) {
    CAPTURE(seed);
    std::mt19937_64 random(seed);
    ShardMemory memory(UINT64_MAX, {seed, 0});
    std::vector<Address> actors;
    std::map<Address, std::uint32_t> numbers;
    for (std::uint64_t step = 0; step < 12'000; ++step) {
      const Address actor{static_cast<std::uint32_t>(1 + random() % 3), 0, random() % (1 + step / 8)};
      const auto known = numbers.find(actor);
      memory.prefetch_slot(memory.prefetch_bucket(actor));
      memory.prefetch_head(memory.prefetch_bucket(actor));
      REQUIRE(memory.find(actor) == (known == numbers.end() ? ShardMemory::none : known->second));
      if (known == numbers.end()) {
        numbers[actor] = memory.create(actor, page_bytes, 16);
        actors.push_back(actor);
        continue;
      }
      memory.remove(known->second);
      actors[known->second] = actors.back();
      numbers[actors.back()] = known->second;
      actors.pop_back();
      numbers.erase(known);
    }
    REQUIRE(memory.arena_count() == actors.size());
    for (std::uint32_t index = 0; index < actors.size(); ++index) {
      REQUIRE(memory.find(actors[index]) == index);
      REQUIRE(memory.owner_of(index) == actors[index]);
    }
    while (memory.arena_count() != 0) memory.remove(0);
    CHECK(memory.digest().is_zero());
    CHECK(memory.total_bytes() == 0);
  }
}

TEST_CASE("actor keys with a fixed stride use most shards") {
  for (const std::uint64_t stride : {1ULL, 16ULL, 144ULL, 1000ULL, 1'000'000'000ULL, 1ULL << 32U, 1ULL << 48U}) {
    CAPTURE(stride);
    std::uint64_t used = 0;
    for (std::uint64_t i = 0; i < 256; ++i) used |= std::uint64_t{1} << shard_of({name_id("Book"), 0, i * stride}, 64);
    CHECK(std::popcount(used) >= 56);
  }
}

TEST_CASE("actor keys that collide in address_hash(), or that form a pattern, do not make long chains") {
  constexpr std::uint64_t buckets = 1024;
  std::vector<std::vector<std::uint64_t>> key_sets(1);
  for (std::uint64_t key = 0; key_sets[0].size() < buckets / 2; ++key)
    if (address_hash({7, 0, key}) % buckets == 0) key_sets[0].push_back(key);
  for (const unsigned shift : {0U, 10U, 32U, 55U}) {
    key_sets.emplace_back();
    for (std::uint64_t i = 0; i < buckets / 2; ++i) key_sets.back().push_back(i << shift);
  }
  for (std::uint64_t seed = 1; seed <= 50; ++seed) {
    CAPTURE(seed);
    const KeyedHash hash({seed, 0});
    for (const auto& keys : key_sets) {
      std::vector<int> lengths(buckets);
      for (const std::uint64_t key : keys) ++lengths[hash(key, 7) % buckets];
      REQUIRE(std::ranges::max(lengths) <= 10);
    }
  }

  // The directory itself must use the keyed hash. The address of a bucket identifies its chain.
  for (const auto& keys : key_sets) {
    ShardMemory memory(UINT64_MAX, test_hash_secret);
    for (const std::uint64_t key : keys) REQUIRE(memory.create({7, 0, key}, page_bytes, 16) != ShardMemory::none);
    std::map<const std::uint32_t*, int> lengths;
    for (const std::uint64_t key : keys) {
      const Address actor{7, 0, key};
      REQUIRE(memory.find(actor) != ShardMemory::none);
      REQUIRE(++lengths[&memory.prefetch_bucket(actor)] <= 10);
    }
  }
}

TEST_CASE("blocks in many overflow extents keep their addresses during a step, and their contents after it") {
  for (const bool keep : {false, true}) {
    Fixture fixture;
    Arena& arena = fixture.arena;
    const CurrentArena current(arena);
    fixture.create();
    const Image before = fixture.copy(0);
    for (const bool is_last : {false, true}) {
      fixture.begin();
      std::vector<std::pair<BlockRef, std::byte*>> blocks;
      for (std::uint32_t i = 0; i < 400; ++i) {
        const BlockRef ref = arena.allocate(i % 50 == 49 ? 300'000 : 24 + 16 * i);
        REQUIRE(load(arena, ref, 8) == 0);
        store(arena, ref, 8, ref.units);
        blocks.emplace_back(ref, arena.at(ref));
      }
      for (const auto& [ref, address] : blocks) REQUIRE(Arena::current_at(ref) == address);
      if (keep || is_last) {
        arena.commit();
        for (const auto& [ref, address] : blocks) {
          REQUIRE(Arena::current_at(ref) == fixture.memory.image(0).data() + 16 * std::size_t{ref.units});
          REQUIRE(load(arena, ref, 8) == ref.units);
        }
      } else {
        arena.undo();
        REQUIRE(same(fixture.memory.image(0), before));
      }
      fixture.check_digest();
    }
  }
}

TEST_CASE_FIXTURE(Fixture,
                  "an arena keeps its contents when it moves from the heap to a mapping and when the mapping grows") {
  constexpr std::uint32_t block_bytes = GrowingBuffer::mapped_bytes / 4;
  create();
  std::vector<BlockRef> refs;
  while (refs.size() < 24) {
    begin();
    refs.push_back(arena.allocate(block_bytes));
    store(arena, refs.back(), block_bytes / 2, refs.back().units);
    arena.commit();
    if (refs.size() % 5 == 0) check_digest();
  }
  for (const BlockRef ref : refs) CHECK(load(arena, ref, block_bytes / 2) == ref.units);
}

TEST_CASE("the digest of a large arena is stable and depends on every bit and on its offset") {
  Image image(2 * page_bytes + 16);
  image[64] = image[2 * page_bytes] = std::byte{7};
  // If this hash changes, increment state_hash_version.
  CHECK(arena_digest(image).hex() == "44e17fac60bb3f0cc66407defd32d420");
  std::set<HashSum> seen{image_sum(image)};
  for (unsigned bit = 0; bit < 3 * 512; ++bit) {
    Image other = image;
    other[bit / 8] ^= std::byte{1} << (bit % 8);
    REQUIRE(seen.insert(image_sum(other)).second);
  }
}

long page_faults() {
  rusage usage{};
  getrusage(RUSAGE_THREAD, &usage);
  return usage.ru_minflt;
}

TEST_CASE_FIXTURE(Fixture, "reserving a large block does not touch its pages") {
  create();
  constexpr std::uint32_t pages = 16'384;
  const long before = page_faults();
  for (const bool keep : {false, true}) {
    begin();
    for (int i = 0; i < 2; ++i) {
      store(arena, arena.allocate(pages * page_bytes), 0, 1);
      store(arena, arena.allocate(8), 0, 2);
    }
    keep ? arena.commit() : arena.undo();
    memory.digest();
  }
  CHECK(page_faults() - before < pages / 4);
  check_digest();
}

TEST_CASE("a large block is filled and freed with few page faults, and its old contents reach a snapshot") {
  if (!transparent_huge_pages_enabled()) return report_skip("transparent huge pages are disabled");
  constexpr std::uint32_t pages = 16'384;
  constexpr std::uint32_t bytes = pages * page_bytes;
  Fixture fixture;
  Arena& arena = fixture.arena;
  fixture.create();
  const long before = page_faults();
  fixture.begin();
  const BlockRef block = arena.allocate(bytes, bytes);
  std::memset(arena.at(block), 7, bytes);
  arena.commit();
  CHECK(page_faults() - before < pages * 3 / 4);

  fixture.check_digest();
  const Image image = fixture.copy(0);
  CopyPool pool;
  FrozenMemory frozen(fixture.memory, pool);
  fixture.begin();
  arena.free(block, bytes);
  arena.commit();
  fixture.check_digest();
  CHECK(load(arena, block, bytes - 8) == 0);
  for (std::uint64_t page = 0; !frozen.done(); ++page, frozen.pop())
    REQUIRE(same(frozen.peek(), image_page(image, page)));
}

TEST_CASE("the digest stays correct if a postponed destructor writes to a block before it frees the block") {
  static constexpr std::uint32_t bytes = 8192;
  Fixture fixture;
  Arena& arena = fixture.arena;
  fixture.create();
  fixture.begin();
  const BlockRef block = arena.allocate(bytes, bytes);
  std::memset(arena.at(block), 7, bytes);
  arena.commit();

  fixture.begin();
  arena.dispose_at_commit(std::as_bytes(std::span(&block, 1)), [](const void* copy) {
    const BlockRef disposed = *static_cast<const BlockRef*>(copy);
    std::byte* const last_unit = Arena::current().at(disposed) + bytes - 16;
    Arena::current().before_write(last_unit, 16);
    std::memset(last_unit, 9, 16);
    Arena::current().free(disposed, bytes);
  });
  arena.commit();
  fixture.check_digest();
}

TEST_CASE("a flipped bit is found, and changes the digest only after rehash()") {
  for (const std::uint32_t bytes : {1000U, 100'000U}) {
    Fixture fixture;
    Arena& arena = fixture.arena;
    fixture.create();
    fixture.begin();
    const BlockRef block = arena.allocate(bytes);
    fixture.arena.commit();
    const Digest correct = fixture.memory.digest();
    arena.at(block)[bytes / 2] ^= std::byte{4};
    CHECK(fixture.corrupt_pages() == 1);
    CHECK(fixture.memory.digest() == correct);
    fixture.memory.rehash(0, arena.offset_of(arena.at(block) + bytes / 2) / page_bytes);
    CHECK(fixture.memory.digest() != correct);
    CHECK(fixture.corrupt_pages() == 0);
  }
}

TEST_CASE("a write does not hide an earlier flipped bit, in the body or in the head") {
  for (const bool is_head : {false, true}) {
    for (const std::uint32_t written : {0U, 8U}) {
      Fixture fixture;
      Arena& arena = fixture.arena;
      fixture.create();
      fixture.begin();
      const BlockRef body = arena.allocate(100'000);
      const BlockRef block = is_head ? Arena::first_block : body;
      arena.commit();
      fixture.check_digest();
      arena.at(block)[8] ^= std::byte{4};
      fixture.begin();
      store(arena, block, written, 1);
      arena.commit();
      CHECK(fixture.corrupt_pages() == 1);
    }
  }
}

TEST_CASE("a checkpoint reports the arenas that changed, and a query changes none") {
  struct Changes final : HashObserver {
    void on_hashed(const ShardMemory&, std::uint32_t index, std::uint64_t) override { arenas.push_back(index); }
    std::vector<std::uint32_t> arenas;
  } changes;
  Fixture fixture;
  Arena& arena = fixture.arena;
  for (int i = 0; i < 200; ++i) fixture.create();
  fixture.check_digest();
  fixture.memory.observe_hashes(&changes);
  for (std::uint64_t value = 1; value <= 2; ++value) {
    fixture.begin(77);
    store(arena, Arena::first_block, 0, value);
    arena.commit();
  }
  fixture.memory.attach(arena, 5);
  {
    const QueryStep query(arena);
    store(arena, arena.allocate(100), 0, 1);
    CHECK_THROWS_AS(store(arena, Arena::first_block, 0, 1), TrapError);
    detail::clear_trap();
  }
  arena.undo();
  fixture.check_digest();
  CHECK(changes.arenas == std::vector<std::uint32_t>{77});
}

TEST_CASE_FIXTURE(Fixture, "a small arena is hashed at its commit until it is busy, also during a snapshot") {
  for (int i = 0; i < 3; ++i) create();
  begin(1);
  const BlockRef block = arena.allocate(16);
  arena.commit();
  check_digest();
  const Image images[] = {copy(0), copy(1), copy(2)};
  CopyPool pool;
  FrozenMemory frozen(memory, pool);
  for (std::uint32_t turn = 0; turn < 300; ++turn) {
    begin_plain_handler(turn % 3);
    if (turn % 3 == 1) store(arena, block, 0, turn);
    REQUIRE(commit());
  }
  begin_plain_handler(2);
  CHECK_FALSE(commit());
  check_digest();
  for (const Image& image : images) {
    CHECK(same(frozen.peek(), image));
    frozen.pop();
  }
  CHECK(pool.used_bytes == 0);
}

TEST_CASE_FIXTURE(Fixture, "the commit of a closed arena does not hide a corrupt head") {
  create();
  check_digest();
  memory.buffer_of(0).data()[sizeof(ArenaHeader)] ^= std::byte{1};
  begin_plain_handler(0);
  memory.commit(arena, [&](bool is_hashed) {
    CHECK(is_hashed);
    arena.commit();
  });
  CHECK(corrupt_pages() == 1);
}

TEST_CASE("FrozenMemory returns the state at its checkpoint while arenas change, move and are removed") {
  for (std::uint64_t seed = 1; seed <= 20; ++seed) {
    CAPTURE(seed);
    Fixture fixture(seed, budget_for(seed));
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
    fixture.check_digest();
  }
}

TEST_CASE_FIXTURE(Fixture, "small writes to every page of a table make FrozenMemory copy only a small part of it") {
  constexpr std::uint32_t bytes = 1U << 20U;
  create();
  begin();
  const BlockRef table = arena.allocate(bytes, bytes);
  std::memset(arena.at(table), 7, bytes);
  arena.commit();
  check_digest();
  const Image image = copy(0);

  CopyPool pool;
  FrozenMemory frozen(memory, pool);
  for (const std::uint32_t first : {2000U, 40U}) {
    begin();
    for (std::uint32_t at = first; at < bytes; at += page_bytes) store(arena, table, at, at);
    arena.commit();
  }
  CHECK(pool.used_bytes < bytes / 10);
  for (std::uint64_t page = 0; !frozen.done(); ++page, frozen.pop())
    REQUIRE(same(frozen.peek(), image_page(image, page)));
}

}  // namespace lockstep::shard_memory_test
