// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/arena.hpp"

#include <doctest/doctest.h>

#include <algorithm>
#include <array>
#include <cstring>
#include <random>
#include <span>
#include <utility>
#include <vector>

#include "actors/testing/twin_state.hpp"
#include "lockstep/detail/digest.hpp"
#include "lockstep/detail/standalone_arena.hpp"

namespace lockstep::arena_test {

using lockstep::page_bytes;
using testing::hash_error;

/// Saves the old bytes in the undo log and then writes `value`, as a container does.
void store(Arena& arena, BlockRef block, std::uint32_t at, std::uint64_t value) {
  std::byte* const address = arena.at(block) + at;
  arena.before_write(address, sizeof value);
  std::memcpy(address, &value, sizeof value);
}

/// Randomly allocates, writes and frees blocks. The operations depend only on the seed.
class RandomWorkload {
 public:
  RandomWorkload(StandaloneArena& fixture, std::uint64_t seed) : fixture_(&fixture), random_(seed) {}

  /// Runs random operations, then randomly commits or undoes them. If a memory limit is hit, undoes and returns false.
  bool step() {
    fixture_->use();
    const std::vector<Block> before = blocks_;
    bool trapped = false;
    try {
      operate_many();
    } catch (const TrapError& trap) {
      trapped = true;
      CHECK(detail::pending_trap() == (earlier_trap_ == TrapKind::none ? trap.kind : earlier_trap_));
    }
    trapped = trapped || detail::pending_trap() != TrapKind::none;
    if (trapped || random_() % 4 == 0) {
      fixture_->undo();
      blocks_ = before;
    } else {
      fixture_->commit();
    }
    return !trapped;
  }

  void operate_many() {
    for (std::uint64_t left = random_() % 40; left > 0; --left) operate();
  }
  void reseed(std::uint64_t seed) { random_.seed(seed); }
  void move_to(StandaloneArena& fixture) { fixture_ = &fixture; }

 private:
  struct Block {
    BlockRef ref;
    std::uint32_t bytes;
  };

  void operate() {
    Arena& arena = Arena::current();
    earlier_trap_ = detail::pending_trap();
    const std::uint64_t choice = random_() % 8;
    if (blocks_.empty() || choice < 3) {
      const std::uint64_t magnitude = random_() % 15 + 1;
      const auto bytes = static_cast<std::uint32_t>(random_() % (std::uint64_t{1} << magnitude));
      blocks_.push_back({arena.allocate(bytes), bytes});
      return;
    }
    Block& block = blocks_[random_() % blocks_.size()];
    if (choice < 5) {
      const Block gone = std::exchange(block, blocks_.back());
      blocks_.pop_back();
      arena.free(gone.ref, gone.bytes);
      return;
    }
    if (block.bytes == 0) return;
    const std::uint64_t at = random_() % block.bytes;
    const std::uint64_t length = random_() % std::min<std::uint64_t>(block.bytes - at, choice == 7 ? 10'000 : 16) + 1;
    arena.before_write(arena.at(block.ref) + at, length);
    std::memset(arena.at(block.ref) + at, static_cast<int>(random_() & 255), length);
  }

  StandaloneArena* fixture_;
  std::mt19937_64 random_;
  std::vector<Block> blocks_;
  TrapKind earlier_trap_ = TrapKind::none;  // What free() had recorded before the latest operation.
};

constexpr std::uint64_t workload_capacity = 96 * page_bytes;  // Small enough that the arena sometimes fills up.
constexpr std::size_t workload_budget = 24'000;

TEST_CASE("allocations are zeroed, 16-byte aligned and placed after the header") {
  StandaloneArena fixture;
  Arena& arena = fixture.arena();
  CHECK(&Arena::current() == &arena);
  const BlockRef first = arena.allocate(100);
  CHECK(first == Arena::first_block);
  CHECK(arena.image().size() == sizeof(ArenaHeader) + 112);
  store(arena, first, 0, UINT64_MAX);
  arena.free(first, 100);
  const BlockRef again = arena.allocate(97);
  CHECK(again == first);
  for (std::uint32_t i = 0; i < 112; ++i) CHECK(arena.at(again)[i] == std::byte{0});
  CHECK(arena.offset_of(arena.at(again)) == sizeof(ArenaHeader));
}

TEST_CASE("undo exactly reverts writes, growth, frees and block reuse") {
  StandaloneArena fixture;
  Arena& arena = fixture.arena();
  const BlockRef root = arena.allocate(64);
  const BlockRef small = arena.allocate(40);
  const BlockRef large = arena.allocate(100'000);
  const BlockRef gap = arena.allocate(40);
  for (std::uint32_t at = 0; at < 99'000; at += 8) store(arena, large, at, at + 1);
  store(arena, small, 32, 7);
  arena.free(gap, 40);
  fixture.commit();
  const auto before = fixture.copy_image();

  store(arena, root, 8, 1);
  store(arena, small, 0, 2);
  arena.free(small, 40);
  arena.free(large, 100'000);
  CHECK(arena.allocate(33) == small);
  CHECK(arena.allocate(48) == gap);
  store(arena, arena.allocate(5'000), 4'096, 3);
  arena.free(arena.allocate(5'000), 5'000);
  fixture.undo();
  CHECK(fixture.has_image(before));
  CHECK(fixture.is_zero_beyond_image());
}

TEST_CASE("the same operations produce the same contents and errors in two arenas at different addresses") {
  for (std::uint64_t seed = 1; seed <= 8; ++seed) {
    StandaloneArena one(workload_capacity, workload_budget);
    StandaloneArena other(workload_capacity, workload_budget);
    RandomWorkload first(one, seed);
    RandomWorkload second(other, seed);
    int traps = 0;
    for (int step = 0; step < 300; ++step) {
      const bool succeeded = first.step();
      REQUIRE(succeeded == second.step());
      traps += succeeded ? 0 : 1;
    }
    CHECK(traps > 0);
    CHECK(one.has_image(other.copy_image()));
  }
}

TEST_CASE("undo after random operations restores the arena's contents and leaves unused memory zero") {
  for (std::uint64_t seed = 100; seed < 104; ++seed) {
    StandaloneArena fixture(workload_capacity, workload_budget);
    RandomWorkload workload(fixture, seed);
    for (int step = 0; step < 200; ++step) {
      workload.step();
      const auto before = fixture.copy_image();
      RandomWorkload uncommitted = workload;
      for (int more = 0; more < 3; ++more) {
        // Ignore a trap from an exceeded limit, because the operations are rolled back in either case.
        try {
          uncommitted.operate_many();
        } catch (const TrapError&) {
        }
        fixture.undo();
        REQUIRE(fixture.has_image(before));
        uncommitted = workload;
        uncommitted.reseed(seed * 1000 + static_cast<std::uint64_t>(step * 10 + more));
      }
    }
    CHECK(fixture.is_zero_beyond_image());
  }
}

TEST_CASE("the incrementally maintained hash equals a recomputation after every commit and rollback") {
  for (const std::size_t budget : {UndoLog::min_budget_bytes, workload_budget, StandaloneArena::default_budget_bytes}) {
    for (std::uint64_t seed = 200; seed < 204; ++seed) {
      CAPTURE(budget);
      CAPTURE(seed);
      StandaloneArena fixture(workload_capacity, budget);
      RandomWorkload workload(fixture, seed);
      for (int step = 0; step < 200; ++step) {
        workload.step();
        REQUIRE(hash_error(fixture).is_zero());
      }
      CHECK(fixture.is_zero_beyond_image());
    }
  }
}

TEST_CASE("an arena remains usable after its bytes are copied to another address") {
  StandaloneArena one(workload_capacity, workload_budget);
  StandaloneArena other(workload_capacity, workload_budget);
  RandomWorkload first(one, 7);
  RandomWorkload second(other, 7);
  for (int step = 0; step < 100; ++step) {
    first.step();
    second.step();
  }
  StandaloneArena moved(one.copy_image(), workload_capacity, workload_budget);
  first.move_to(moved);
  for (int step = 0; step < 100; ++step) CHECK(first.step() == second.step());
  CHECK(moved.has_image(other.copy_image()));
}

TEST_CASE("a freed block is reused for a similar size, but a large block only after the free is committed") {
  StandaloneArena fixture;
  Arena& arena = fixture.arena();
  const BlockRef large = arena.allocate(50'000);
  const BlockRef small = arena.allocate(4'096);
  fixture.commit();
  const std::size_t high_water = arena.image().size();
  arena.free(large, 50'000);
  arena.free(small, 4'096);
  CHECK(arena.allocate(4'000) == small);
  CHECK(arena.header().blocks == 2);
  fixture.commit();
  CHECK(arena.header().blocks == 1);
  CHECK(arena.allocate(49'500) == large);
  CHECK(arena.image().size() == high_water);
  const BlockRef fresh = arena.allocate(50'000);
  arena.free(fresh, 50'000);
  CHECK(arena.allocate(50'000) == fresh);
}

TEST_CASE("an arena is exhausted exactly at its capacity") {
  StandaloneArena fixture(page_bytes);
  Arena& arena = fixture.arena();
  CHECK(arena.allocate(3'584) == Arena::first_block);
  for (const std::uint32_t bytes : {256U, 160U}) static_cast<void>(arena.allocate(bytes));
  CHECK(arena.image().size() == page_bytes);
  CHECK_THROWS_AS(static_cast<void>(arena.allocate(1)), TrapError);
  CHECK(detail::pending_trap() == TrapKind::arena_exhausted);
  fixture.undo();
  CHECK(arena.image().size() == sizeof(ArenaHeader));
  CHECK_THROWS_AS(static_cast<void>(arena.allocate(UINT32_MAX)), TrapError);
}

TEST_CASE("when the undo log is full, a write throws, but free() records the failure without throwing") {
  StandaloneArena fixture(workload_capacity, 8'192);
  Arena& arena = fixture.arena();
  const BlockRef block = arena.allocate(100'000);
  const BlockRef small = arena.allocate(4'000);
  fixture.commit();
  const auto before = fixture.copy_image();
  arena.before_write(arena.at(block), 7'800);  // Fill the undo log, so that the next write must overflow it.
  std::memset(arena.at(block), 1, 7'800);
  CHECK_THROWS_AS(arena.before_write(arena.at(block) + 9'000, 1), TrapError);
  arena.free(small, 4'000);
  CHECK(detail::pending_trap() == TrapKind::write_budget);
  fixture.undo();
  CHECK(fixture.has_image(before));
  arena.before_write(arena.at(block), 5'000);
  arena.free(small, 4'000);
  CHECK(detail::pending_trap() == TrapKind::write_budget);
  fixture.undo();
  CHECK(fixture.has_image(before));
}

TEST_CASE("the undo log does not grow on repeated writes to ranges that it has saved") {
  StandaloneArena fixture;
  Arena& arena = fixture.arena();
  const BlockRef root = arena.allocate(64);
  const BlockRef other = arena.allocate(64);
  fixture.commit();
  arena.before_write(arena.at(root), 64);
  store(arena, other, 0, 1);
  const std::size_t used = fixture.arena().undo_log().used_bytes();
  for (std::uint32_t i = 0; i < 100; ++i) {
    store(arena, other, 8, i);
    store(arena, root, i % 8 * 8, i);
  }
  CHECK(fixture.arena().undo_log().used_bytes() == used);
}

TEST_CASE("writes to memory allocated since the last commit add nothing to the undo log") {
  StandaloneArena fixture;
  Arena& arena = fixture.arena();
  const BlockRef block = arena.allocate(100'000);
  const std::size_t used = fixture.arena().undo_log().used_bytes();
  for (std::uint32_t at = 0; at < 99'000; at += 8) store(arena, block, at, 1);
  CHECK(fixture.arena().undo_log().used_bytes() == used);
}

TEST_CASE("a FinalStep may exceed the undo budget, and produces the same bytes and hash as a normal step") {
  constexpr std::uint32_t large_bytes = 3 * page_bytes;
  StandaloneArena fixture;
  StandaloneArena final_fixture(StandaloneArena::default_capacity_bytes, UndoLog::min_budget_bytes);
  std::array<BlockRef, 3> blocks;
  const auto begin = [&](StandaloneArena& into) {
    blocks = {into.arena().allocate(64), into.arena().allocate(large_bytes), into.arena().allocate(128)};
    into.commit();
  };
  const auto change = [&](Arena& arena) {
    for (std::uint32_t at = 0; at < large_bytes; at += 16) store(arena, blocks[1], at, at + 1);
    arena.free(blocks[0], 64);
    const BlockRef again = arena.allocate(50);
    CHECK(again == blocks[0]);
    store(arena, again, 8, 7);
    store(arena, arena.allocate(5000), 0, 9);
    arena.free(blocks[1], large_bytes);
  };
  begin(fixture);
  change(fixture.arena());
  fixture.commit();
  begin(final_fixture);
  {
    const FinalStep step(final_fixture.arena());
    change(final_fixture.arena());
    CHECK(detail::pending_trap() == TrapKind::none);
  }
  const std::vector<std::byte> image = fixture.copy_image();
  CHECK(final_fixture.has_image(image));
  CHECK(hash_error(fixture).is_zero());
  CHECK(hash_error(final_fixture).is_zero());
  store(final_fixture.arena(), blocks[2], 0, 1);
  CHECK(final_fixture.arena().undo_log().used_bytes() != 0);
  CHECK_THROWS_AS(final_fixture.arena().before_write(final_fixture.arena().at(blocks[1]), large_bytes), TrapError);
  final_fixture.undo();
  CHECK(final_fixture.has_image(image));
}

TEST_CASE("before_write ignores addresses outside the arena") {
  StandaloneArena fixture;
  std::uint64_t elsewhere = 0;
  fixture.arena().before_write(&elsewhere, sizeof elsewhere);
  CHECK(fixture.arena().undo_log().used_bytes() == 0);
  static_cast<void>(fixture.arena().allocate(8));
  const std::size_t used = fixture.arena().undo_log().used_bytes();
  fixture.arena().before_write(&elsewhere, sizeof elsewhere);
  CHECK(fixture.arena().undo_log().used_bytes() == used);
  CHECK_FALSE(fixture.arena().contains(&elsewhere));
}

TEST_CASE("interleaved steps of two arenas are undone and committed independently") {
  StandaloneArena one;
  StandaloneArena other;
  const BlockRef in_one = one.arena().allocate(32);
  const BlockRef in_other = other.arena().allocate(32);
  one.commit();
  other.commit();
  const auto one_before = one.copy_image();
  const auto other_before = other.copy_image();
  for (std::uint64_t iteration = 1; iteration < 5; ++iteration) {
    store(one.arena(), in_one, 8, iteration);
    store(other.arena(), in_other, 16, iteration);
    store(one.arena(), one.arena().allocate(64), 0, iteration);
    store(other.arena(), other.arena().allocate(64), 0, iteration);
    other.arena().free(other.arena().allocate(8), 8);
  }
  one.undo();
  other.undo();
  CHECK(one.has_image(one_before));
  CHECK(other.has_image(other_before));
  store(one.arena(), in_one, 0, 1);
  store(other.arena(), in_other, 0, 1);
  one.undo();
  other.commit();
  CHECK(one.has_image(one_before));
  CHECK(*reinterpret_cast<const std::uint64_t*>(other.arena().at(in_other)) == 1);
}

TEST_CASE("a commit frees blocks that are larger than the smallest undo log, at any offset") {
  for (std::uint32_t shift = 16; shift <= 1024; shift += 48) {
    CAPTURE(shift);
    StandaloneArena fixture(workload_capacity, UndoLog::min_budget_bytes);
    Arena& arena = fixture.arena();
    for (std::uint32_t done = 0; done < shift; done += 16) static_cast<void>(arena.allocate(16));
    const std::uint64_t allocated_bytes = arena.header().allocated_bytes;
    std::vector<std::pair<BlockRef, std::uint32_t>> blocks;
    for (const std::uint32_t bytes : {4'097U, 5'000U, 5'120U, 70'001U, 70'001U}) {
      blocks.emplace_back(arena.allocate(bytes), bytes);
      arena.before_write(arena.at(blocks.back().first), bytes);
      std::memset(arena.at(blocks.back().first), 0xAB, bytes);
    }
    fixture.commit();
    for (const auto& [ref, bytes] : blocks) arena.free(ref, bytes);
    REQUIRE(detail::pending_trap() == TrapKind::none);
    fixture.commit();
    CHECK(arena.header().allocated_bytes == allocated_bytes);
    CHECK(std::ranges::count(arena.image(), std::byte{0xAB}) < 16);  // Only a reference can still have this byte.
    CHECK(hash_error(fixture).is_zero());
  }
}

TEST_CASE("validation rejects a copy of an arena whose size or capacity does not match its header") {
  StandaloneArena fixture;
  static_cast<void>(fixture.arena().allocate(100));
  auto image = fixture.copy_image();
  CHECK(Arena::is_image(image, StandaloneArena::default_capacity_bytes));
  CHECK_FALSE(Arena::is_image(image, 2 * StandaloneArena::default_capacity_bytes));
  CHECK_FALSE(Arena::is_image(std::span(image).first(50), StandaloneArena::default_capacity_bytes));
  image.resize(image.size() + 16);
  CHECK_FALSE(Arena::is_image(image, StandaloneArena::default_capacity_bytes));
}

TEST_CASE("a fixed workload produces arena contents with a known hash") {
  StandaloneArena fixture(workload_capacity, workload_budget);
  RandomWorkload workload(fixture, 42);
  for (int step = 0; step < 300; ++step) workload.step();
  // If this hash changes, so do the state hashes of existing journals: increment ArenaHeader::current_layout.
  CHECK(lockstep::xxh3_128(fixture.arena().image()).hex() == "84e7e1f6ee433b18a1cc1bdfa75e6552");
}

TEST_CASE("a write to any word of a free block's header causes a trap when the allocator reaches that word") {
  for (std::size_t word = 0; word < 8; ++word) {
    for (const std::uint32_t value : {2U, 0x7fff'fff7U}) {
      CAPTURE(word);
      StandaloneArena fixture;
      Arena& arena = fixture.arena();
      const BlockRef blocks[] = {arena.allocate(32), arena.allocate(32), arena.allocate(32)};
      arena.free(blocks[0], 32);
      arena.free(blocks[1], 32);
      std::memcpy(arena.at(blocks[word / 4]) + word % 4 * sizeof value, &value, sizeof value);
      fixture.commit();
      const auto before = fixture.copy_image();
      for (int i = 0; i < 3; ++i) static_cast<void>(arena.allocate(32));
      arena.free(blocks[2], 32);
      REQUIRE(detail::pending_trap() == TrapKind::misuse);
      CHECK(std::string_view(detail::first_trap.what).contains("verify --checked"));
      fixture.undo();
      CHECK(fixture.copy_image() == before);
    }
  }
}

}  // namespace lockstep::arena_test
