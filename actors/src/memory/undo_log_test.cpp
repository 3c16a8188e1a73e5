// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/undo_log.hpp"

#include <doctest/doctest.h>

#include <algorithm>
#include <cstring>
#include <numeric>
#include <random>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "actors/testing/twin_state.hpp"
#include "lockstep/hash_map.hpp"
#include "lockstep/map.hpp"
#include "lockstep/pool.hpp"
#include "lockstep/ring.hpp"
#include "lockstep/set.hpp"
#include "lockstep/table.hpp"
#include "lockstep/vector.hpp"

namespace lockstep::undo_log_test {

using testing::TwinState;
using Number = std::uint64_t;

constexpr std::size_t kib = 1024;

struct Everything {
  Map<String, Vector<String>> map;
  HashMap<Number, Map<Number, String>> hash_map;
  Vector<Vector<Vector<String>>> cube;
  Ring<String> ring;
  Pool<String> pool;
  String text;
};

void fill(Everything& state) {
  const std::string value(100, 'v');
  state.cube.resize(12);
  for (auto& plane : state.cube) plane.resize(12);
  for (Number n = 0; n < 1500; ++n) {
    state.map[value + std::to_string(n)].emplace_back(value);
    state.hash_map[n / 2][n] = value;
    state.cube[n % 12][n / 12 % 12].emplace_back(value);
    state.ring.emplace_back(value);
    state.pool.insert(String(value));
    state.text += value;
  }
}

void clear(Everything& state) {
  state.cube.clear();
  state.map.clear();
  state.hash_map.clear();
  state.ring.clear();
  state.pool.clear();
  state.text = "a shorter text that is not inline";
  state.text.clear();
}

template <class State>
void undo_then_commit(TwinState<State>& twins, auto step) {
  twins.step(false, step);
  twins.step(true, step);
}

struct Counted {
  mutable Number reads = 0;
};
/// Is too large to be passed by value for its size alone.
struct Tag {
  Number id = 0;
  mutable Number reads = 0;
  mutable Number comparisons = 0;

  bool operator<(const Tag& other) const { return ++comparisons != 0 && id < other.id; }
  bool operator==(const Tag& other) const { return ++comparisons != 0 && id == other.id; }
};
struct Catalog {
  struct Row {
    Number id;
    Number group;
    mutable Number reads;
  };
  Table<&Row::id, Index<"group", &Row::group>> rows;
  Set<Tag> tags;
  Map<Tag, Number> counts;

  void add() {
    rows.insert({1, 1, 0});
    tags.insert({1});
    counts[{1}] = 0;
  }
};
struct Nested {
  Optional<Counted> parts[2];
};
static_assert(detail::has_mutable_member<Nested>());
static_assert(!detail::has_mutable_member<Everything>() && !detail::has_mutable_member<Vector<Counted>>());

struct Counters {
  Vector<Counted> indexed, viewed;
  Ring<Counted> ring;
  Pool<Counted> found, visited;
  Map<Number, Counted> map;
  HashMap<Number, Counted> hash_map;

  void add() {
    indexed.resize(1);
    viewed.resize(1000);
    ring.push_back({});
    found.insert({});
    visited.insert({});
    map[1], hash_map[1];
  }
  void read() const {
    ++indexed[0].reads;
    ++ring.front().reads;
    ++found[{0, 1}].reads;
    ++map.at(1).reads;
    ++hash_map.begin()->second.reads;
    visited.for_each([](auto, const Counted& each) { ++each.reads; });
    for (const Counted& each : viewed.view()) ++each.reads;
  }
};

/// Returns the units of each entry, as (first, count). The count of an entry of zeros is negative.
std::vector<std::pair<Number, std::int64_t>> entries_of(const UndoLog& log) {
  std::vector<std::pair<Number, std::int64_t>> entries;
  log.for_each([&](const UndoLog::Entry& entry) {
    entries.emplace_back(entry.first, static_cast<std::int64_t>(entry.bytes() / 16) * (entry.is_zeros() ? -1 : 1));
  });
  return entries;
}

void empty(UndoLog& log) {
  log.for_each([&](const UndoLog::Entry& entry) { entry.is_zeros() ? log.forget_zeros(entry) : log.forget(entry); });
  log.clear();
}

/// Has no effect, except that Arena takes its slow path for every write.
struct IdleObserver final : WriteObserver {
  void on_write_event(const Arena&, WriteEvent, std::uint64_t, std::size_t) noexcept override {}
};

/// Runs a step on an arena with one block of 64 KiB. Returns the size of the undo log, or 0 if the step filled it.
std::size_t log_bytes_after(std::size_t budget_bytes, WriteObserver* observer, auto step) {
  StandaloneArena fixture(128 * kib, budget_bytes);
  fixture.arena().observe_writes(observer);
  const BlockRef block = fixture.arena().allocate(64 * kib);
  fixture.commit();
  const bool has_fit = [&] {
    try {
      step(fixture.arena(), fixture.arena().at(block));
    } catch (const TrapError&) {
    }
    return detail::pending_trap() == TrapKind::none;
  }();
  const std::size_t bytes = has_fit ? fixture.arena().undo_log().used_bytes() : 0;
  fixture.undo();
  return bytes;
}

TEST_SUITE("undo_log") {
  TEST_CASE("an entry omits saved units, and is short and ends with its page unless it holds zeros") {
    const std::vector<std::byte> memory(8 * kib);
    UndoLog log(64 * kib);
    log.cover(memory.size());
    REQUIRE(log.try_save(&memory[254 * 16], 254, 1));
    CHECK(log.try_save(&memory[254 * 16], 254, 1));
    CHECK_FALSE(log.try_save(&memory[254 * 16], 254, 2));
    CHECK_FALSE(log.try_save(&memory[255 * 16], 255, 2));
    REQUIRE(log.save(memory.data(), 252 * 16 + 1, 257 * 16 + 1));
    CHECK_FALSE(log.try_save(&memory[327 * 16], 327, 57));
    REQUIRE(log.try_save(&memory[327 * 16], 327, 56));
    REQUIRE(log.save(nullptr, 4 * kib, 8 * kib));
    const decltype(entries_of(log)) expected{{254, 1},  {252, 2},   {255, 1},   {256, 2},
                                             {327, 56}, {258, -69}, {383, -129}};
    CHECK(entries_of(log) == expected);
  }

  TEST_CASE("a log in borrowed space has the same contents as one in its own memory") {
    std::vector<std::byte> memory(2048 * kib);
    for (std::size_t i = 0; i < memory.size(); ++i) memory[i] = static_cast<std::byte>(i / 7);
    for (const std::size_t budget : {16 * kib, 512 * kib}) {
      for (const std::size_t root_bytes : {0 * kib, 1 * kib, 40 * kib}) {
        std::vector<std::byte> space(UndoLog::max_borrowed_bytes);
        UndoLog logs[] = {UndoLog(budget), UndoLog(budget)};
        logs[1].borrow(space.data());
        for (UndoLog& log : logs) {
          log.cover(memory.size());
          REQUIRE(log.save_root(std::span(memory).first(root_bytes)) == (root_bytes <= budget));
        }
        std::mt19937_64 random(budget + root_bytes);
        for (bool has_fit = true; has_fit;) {
          const std::uint64_t first = random() % (memory.size() / 16 - 64);
          const std::uint64_t count = 1 + random() % 64;
          const auto save = [&](UndoLog& log) {
            return log.try_save(&memory[16 * first], first, count) ||
                   log.save(memory.data(), 16 * first, 16 * (first + count));
          };
          has_fit = save(logs[0]);
          REQUIRE(save(logs[1]) == has_fit);
          REQUIRE(logs[1].saves_chunks() == logs[0].saves_chunks());
          REQUIRE((logs[1].contents().data() != space.data() || logs[1].contents().size() <= space.size()));
        }
        CHECK(std::ranges::equal(logs[0].contents(), logs[1].contents()));
      }
    }
  }

  TEST_CASE("the log holds each written unit exactly once, with its first contents") {
    for (Number seed = 1; seed <= 6; ++seed) {
      CAPTURE(seed);
      std::mt19937_64 random(seed);
      std::vector<std::byte> memory(16 * kib);
      UndoLog log(seed % 2 == 0 ? UndoLog::min_budget_bytes : 256 * kib);
      log.set_unlimited(seed % 4 == 0);
      log.cover(memory.size());
      for (int step = 0; step < 100; ++step, empty(log)) {
        const std::vector<std::byte> before = memory;
        std::vector<bool> is_written(memory.size() / 16);
        bool has_fit = true;
        for (Number left = random() % 30; left > 0 && has_fit; --left) {
          // Most ranges start near the end of a span.
          const Number spread = random() % 4 == 0 ? kib : 64;
          const Number span = 1 + random() % 12;
          const Number begin = span * kib - 32 + random() % spread;
          const Number magnitude = random() % 12;
          const Number bytes = 1 + random() % (Number{1} << magnitude);
          const auto units = std::span(memory).subspan(begin / 16 * 16, (begin % 16 + bytes + 15) / 16 * 16);
          if (std::ranges::count(units, std::byte{0}) == std::ssize(units)) {
            has_fit = log.save(nullptr, begin, begin + bytes);
          } else {
            has_fit = log.try_save(units.data(), begin / 16, units.size() / 16) ||
                      log.save(memory.data(), begin, begin + bytes);
          }
          for (Number unit = begin / 16; unit * 16 < begin + bytes; ++unit) is_written[unit] = true;
          if (has_fit) std::memset(&memory[begin], random() % 2 == 0 ? 0 : static_cast<int>(left), bytes);
        }
        REQUIRE((has_fit || seed % 4 == 2));
        REQUIRE((log.used_bytes() <= log.budget_bytes() || seed % 4 == 0));
        std::vector<std::byte> restored = memory;
        log.for_each([&](const UndoLog::Entry& entry) {
          const Number end = entry.offset() + entry.bytes();
          for (Number unit = entry.first; unit < end / 16; ++unit) {
            if (!is_written[unit]) FAIL("unit ", unit, " was not written, or is saved twice");
            is_written[unit] = false;
          }
          if (entry.is_zeros()) return void(std::memset(&restored[entry.offset()], 0, entry.bytes()));
          REQUIRE(entry.offset() / page_bytes == (end - 1) / page_bytes);
          std::memcpy(&restored[entry.offset()], entry.old(), entry.bytes());
        });
        REQUIRE(std::memcmp(restored.data(), before.data(), before.size()) == 0);
        if (has_fit) REQUIRE(std::ranges::count(is_written, true) == 0);
      }
    }
  }

  TEST_CASE("an arena of three quarters of the budget can be overwritten unit by unit, in any order") {
    for (Number seed = 1; seed <= 4; ++seed) {
      CAPTURE(seed);
      std::vector<Number> units(64 * kib / 16);
      std::iota(units.begin(), units.end(), 0);
      std::ranges::shuffle(units, std::mt19937_64(seed));
      CHECK(log_bytes_after(64 * kib / 3 * 4, nullptr, [&](Arena& arena, std::byte* block) {
              for (const Number unit : units) arena.before_fixed_write<1>(block + 16 * unit, 8);
            }) != 0);
    }
  }

  // A replica takes the slow path while it writes a snapshot or runs in checked mode. It must still agree with the
  // other replicas on whether a handler overflows the log.
  TEST_CASE("the fast and the slow path of a write use the same space in the log") {
    IdleObserver observer;
    for (Number seed = 1; seed <= 200; ++seed) {
      CAPTURE(seed);
      const auto step = [seed](Arena& arena, std::byte* block) {
        std::mt19937_64 random(seed);
        std::vector<Number> offsets;
        for (Number left = random() % 60; left > 0; --left) {
          offsets.push_back(random() % (60 * kib));
          std::byte* const address = block + offsets[random() % offsets.size()];
          const Number choice = random() % 8;
          if (choice == 0) arena.before_write(address, random() % 200);
          if (choice == 1) arena.before_write(address, 0);
          if (choice == 2) arena.before_aligned_write(address - (address - block) % 16, 32);
          if (choice > 2) arena.before_fixed_write<1>(address, 1);
        }
      };
      REQUIRE(log_bytes_after(4 * kib, nullptr, step) == log_bytes_after(4 * kib, &observer, step));
    }
  }

  TEST_CASE("the fast and the slow path of a write agree on whether postponed disposals have filled the log") {
    IdleObserver observer;
    for (int disposals = 60; disposals < 100; ++disposals) {
      CAPTURE(disposals);
      const auto step = [disposals](Arena& arena, std::byte* block) {
        for (int i = 0; i < disposals; ++i) arena.dispose_at_commit({}, [](const void*) {});
        arena.before_write(block, 400);
        arena.before_fixed_write<1>(block + 2 * kib, 8);
      };
      REQUIRE(log_bytes_after(4 * kib, nullptr, step) == log_bytes_after(4 * kib, &observer, step));
    }
  }

  TEST_CASE("the fast and the slow path of the allocator use the same space in the log") {
    IdleObserver observer;
    const auto log_bytes = [](WriteObserver* watcher, std::uint32_t bytes) {
      StandaloneArena fixture(128 * kib, 16 * kib);
      Arena& arena = fixture.arena();
      arena.observe_writes(watcher);
      std::vector<BlockRef> blocks(40);
      for (BlockRef& block : blocks) block = arena.allocate(bytes);
      fixture.commit();
      for (std::size_t i = 0; i < blocks.size(); i += 2) arena.free(blocks[i], bytes);
      fixture.commit();
      std::vector<std::size_t> sizes;
      for (std::size_t i = 0; i < blocks.size(); i += 4) {
        static_cast<void>(arena.allocate(bytes, bytes));
        sizes.push_back(arena.undo_log().used_bytes());
        if (bytes % 32 == 0) arena.free(blocks[i + 1], bytes);
      }
      fixture.commit();
      return sizes;
    };
    for (std::uint32_t bytes = 16; bytes <= 320; bytes += 16) {
      CAPTURE(bytes);
      REQUIRE(log_bytes(nullptr, bytes) == log_bytes(&observer, bytes));
    }
  }

  TEST_CASE("containers that are larger than the undo log can be cleared and assigned") {
    TwinState<Everything> twins(8192 * kib, 64 * kib);
    twins.step(true, fill);
    SUBCASE("clear") {
      undo_then_commit(twins, clear);
    }
    SUBCASE("assign") {
      undo_then_commit(twins, [](Everything& state) { state = {}; });
    }
    CHECK(twins.owns_nothing());
  }

  TEST_CASE("one handler can repeatedly clear and refill containers that take most of the arena") {
    TwinState<Everything> twins(3072 * kib, 4096 * kib);
    twins.step(true, fill);
    undo_then_commit(twins, [](Everything& state) {
      for (int round = 0; round < 3; ++round) {
        clear(state);
        fill(state);
      }
    });
    CHECK(twins.state().map.size() == 1500);
  }

  TEST_CASE("a vector that takes most of the arena can be refilled and sorted") {
    TwinState<Vector<Number>> twins(96 * kib, 128 * kib);
    twins.step(true, [](auto& list) { list.resize(10'000); });
    undo_then_commit(twins, [](auto& list) {
      list.assign(10'000, 0);
      for (Number n = 0; n < list.size(); ++n) list[n] = n * 7919 % 10'000;
    });
    undo_then_commit(twins, [](auto& list) { std::sort(list.begin(), list.end()); });
    CHECK(twins.state()[1234] == 1234);
  }

  TEST_CASE("the image does not depend on how often a handler accesses elements") {
    TwinState<Everything> twins(8192 * kib, 256 * kib);
    twins.step(true, fill);
    twins.step(true, [](Everything& state) { state.ring[2] = std::string(5000, 'a'); });
    // step() runs the function on two copies of the state. The first run uses up this counter, so only that copy gets
    // the extra accesses.
    std::size_t accesses = 2000;
    twins.step(true, [&](Everything& state) {
      for (; accesses != 0; --accesses) static_cast<void>(state.ring[accesses % 2]);
      state.hash_map[0].clear();
      state.hash_map[0][0] = "new";
      state.ring[2] = std::string(5000, 'b');
    });
  }

  TEST_CASE("one handler can grow any number of temporary vectors in a small arena") {
    TwinState<Number> twins(4 * kib, 4 * kib);
    undo_then_commit(twins, [](Number&) {
      for (int round = 0; round < 200; ++round) {
        Vector<Number> list;
        list.reserve(128);
        list.reserve(256);
      }
    });
    CHECK(twins.owns_nothing());
  }

  TEST_CASE("a write to a mutable member of a const element is undone and hashed") {
    TwinState<Counters> twins;
    twins.step(true, [](Counters& state) { state.add(); });
    undo_then_commit(twins, [](const Counters& state) { state.read(); });
  }

  TEST_CASE("a write to a mutable member of a key or of an indexed row is undone and hashed") {
    TwinState<Catalog> twins;
    twins.step(true, [](Catalog& state) { state.add(); });
    undo_then_commit(twins, [](const Catalog& state) { ++state.rows.by<"group">().front().reads; });
    undo_then_commit(twins, [](const Catalog& state) { ++state.rows.by<"group">().get_if(1)->reads; });
    undo_then_commit(twins, [](const Catalog& state) { ++state.tags.begin()->reads; });
    undo_then_commit(twins, [](Catalog& state) { ++state.counts.begin()->first.reads; });
    undo_then_commit(twins, [](const Catalog& state) { CHECK(state.tags.contains({1})); });
  }

  TEST_CASE("repeated loops over a non-const map do not fill the undo log") {
    TwinState<Map<Number, Number>> twins(96 * kib, 128 * kib);
    twins.step(true, [](auto& map) {
      while (map.size() < 4000) map[map.size()] = 0;
    });
    undo_then_commit(twins, [](auto& map) {
      for (int round = 0; round < 10; ++round) {
        for (auto& entry : map) ++entry.second;
      }
    });
    CHECK(twins.state().at(3999) == 10);
  }
}

}  // namespace lockstep::undo_log_test
