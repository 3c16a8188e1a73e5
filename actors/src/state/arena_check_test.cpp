// SPDX-License-Identifier: Apache-2.0
#include "actors/src/state/arena_check.hpp"

#include <doctest/doctest.h>

#include <cstring>
#include <random>
#include <string>
#include <vector>

#include "actors/src/state/state_copier.hpp"
#include "base/testing/seeds.hpp"
#include "lockstep/detail/actor_header.hpp"
#include "lockstep/detail/standalone_arena.hpp"
#include "lockstep/detail/stored_containers.hpp"
#include "lockstep/detail/timers.hpp"
#include "lockstep/hash_map.hpp"
#include "lockstep/optional.hpp"
#include "lockstep/pool.hpp"
#include "lockstep/ring.hpp"
#include "lockstep/stream.hpp"
#include "lockstep/table.hpp"
#include "lockstep/vector.hpp"

namespace lockstep::arena_check_test {

/// A Stream that needs no Context.
class Events : public detail::EventLog {};

}  // namespace lockstep::arena_check_test

template <>
struct lockstep::ContainerTraits<lockstep::arena_check_test::Events> : ContainerTraits<Stream<4096, void>> {};

namespace lockstep::arena_check_test {

using Image = std::vector<std::byte>;

struct Row {
  std::uint32_t id;
  std::uint8_t group;
  String name;
};

struct State {
  Vector<std::uint64_t> numbers;
  Vector<String> names;
  Ring<Vector<std::uint8_t>> queue;
  Pool<String> pool;
  Map<std::uint32_t, std::uint32_t> map;
  Map<String, Optional<String>> words;
  HashMap<std::uint32_t, String> table;
  Table<&Row::id, Index<"group", &Row::group, &Row::name>> rows;
  Events events;
};

struct Root {
  ActorHeader header;
  State state;
};

Root& root_of(StandaloneArena& arena) {
  return *reinterpret_cast<Root*>(arena.arena().at(Arena::first_block));
}

/// Adds to each container, or removes from it.
void change(Root& root, Arena& arena, std::uint32_t number, bool adds) {
  State& state = root.state;
  const std::string text = std::string(number % 3 * 10, 'x') + std::to_string(number);
  if (adds) {
    state.numbers.push_back(number);
    if (number % 4 == 0) state.names.emplace_back(text);
    if (number % 8 == 0) state.queue.push_back({});
    if (number % 8 == 0) state.queue.back().resize(3 * number);
    if (number % 4 == 0) static_cast<void>(state.pool.insert(String(text)));
    if (number % 32 == 0) ActorTimers(arena, root.header).set(number, 0, 1, std::as_bytes(std::span(text)));
    state.map[number] = number;
    state.words[text] = String(text);
    state.table[number] = text;
    state.rows.insert({number, static_cast<std::uint8_t>(number % 5), String(text)});
    const detail::StoredEvent event{.length = 16 + number % 4 * 16};
    std::memset(state.events.append(event, {.capacity_bytes = 4096}), 0, event.length);
    return;
  }
  if (state.events.size() != 0) state.events.drop_oldest();
  if (!state.numbers.empty()) state.numbers.pop_back();
  if (!state.names.empty()) state.names.pop_back();
  if (!state.queue.empty()) state.queue.pop_front();
  state.map.erase(number);
  state.words.erase(text);
  state.table.erase(number);
  state.rows.erase(number);
  if (!state.map.empty()) state.map.erase(state.map.begin());
  if (!state.table.empty()) state.table.erase(state.table.begin());
  if (!state.rows.empty()) state.rows.erase(state.rows.by<"group">().begin());
}

/// Returns the image after `steps` random changes. If a change traps, returns the image from before it.
Image run(std::span<const std::byte> image, std::uint64_t seed, int steps, std::uint64_t percent_added) {
  StandaloneArena arena(image, StandaloneArena::default_capacity_bytes);
  if (image.empty()) ::new (static_cast<void*>(arena.arena().at(arena.arena().allocate(sizeof(Root))))) Root{};
  std::mt19937_64 random(seed);
  try {
    arena.arena().before_write(&root_of(arena), sizeof(Root));
    for (int step = 0; step < steps; ++step)
      change(root_of(arena), arena.arena(), static_cast<std::uint32_t>(random() % 200), random() % 100 < percent_added);
    arena.commit();
  } catch (const TrapError&) {
    arena.undo();
    detail::clear_trap();
  }
  return {arena.arena().image().begin(), arena.arena().image().end()};
}

std::string defect_of(const Image& image) {
  static const StateDescriptor state = describe_state<State>();
  return detail::find_arena_defect(image, state);
}

Image compacted(const Image& image) {
  static const std::vector<detail::Conversion> conversions = detail::identity_conversions(detail::state_table<State>());
  StandaloneArena arena;
  static_cast<void>(detail::copy_compacted(conversions.front(), image, sizeof(Root)));
  arena.commit();
  return arena.copy_image();
}

TEST_CASE("a compacted arena has no defect, and behaves like one that was never compacted") {
  const StateDescriptor state = describe_state<State>();
  for (std::uint64_t seed = 1; seed <= 5; ++seed) {
    Image plain;
    Image copy;
    for (const std::uint64_t percent_added : {90U, 40U, 70U, 0U, 60U, 30U}) {
      INFO("seed ", seed, ", with ", percent_added, "% additions");
      plain = run(plain, 100 * seed + percent_added, 400, percent_added);
      const Image before = run(copy, 100 * seed + percent_added, 400, percent_added);
      copy = compacted(before);
      REQUIRE(defect_of(copy) == "");
      REQUIRE((StateView(state, copy).json() == StateView(state, before).json()));
      // A stream that gets a new buffer wraps at another event, and so can drop an old one at another time.
      for (const char* field : {"numbers", "names", "queue", "pool", "map", "words", "table", "rows"})
        REQUIRE((StateView(state, copy)[field].json() == StateView(state, plain)[field].json()));
      CHECK(copy.size() < plain.size());
      const Image again = compacted(copy);
      CHECK(again.size() == copy.size());
      CHECK((StateView(state, again).json() == StateView(state, copy).json()));
    }
  }
}

TEST_CASE("a Table with a compound key has no defect, and a damaged FixedString in it is one") {
  struct Line {
    std::uint64_t order;
    std::uint8_t number;
    FixedString<6> code;
    String note;
  };
  struct Lines {
    Table<primary_key<&Line::order, &Line::number>, Index<"code", &Line::code>> all;
  };
  StandaloneArena arena;
  std::byte* const block = arena.arena().at(arena.arena().allocate(sizeof(ActorHeader) + sizeof(Lines)));
  Lines& lines = *::new (block + sizeof(ActorHeader)) Lines{};
  for (std::uint64_t order = 0; order != 200; ++order) lines.all.insert({order, 1, "code", "a note with a block"});
  const std::uint64_t code_at = arena.arena().offset_of(&lines.all.at({7, 1}).code);
  arena.commit();
  const auto defect_with = [&](std::uint64_t offset, std::uint8_t value) {
    Image image = arena.copy_image();
    image[offset] = std::byte{value};
    return detail::find_arena_defect(image, describe_state<Lines>());
  };
  CHECK(defect_with(code_at + 1, 'm') == "");
  CHECK(defect_with(code_at, 7).starts_with("the size of a FixedString exceeds"));
  CHECK(defect_with(code_at + 5, 'x').starts_with("unused memory is not zero"));
}

TEST_CASE("the containers leave no defect as they grow and shrink") {
  Image image;
  for (std::uint64_t round = 0; round < 40; ++round) {
    image = run(image, round, 60, round % 10 < 5 ? 90 : 10);
    REQUIRE(defect_of(image) == "");
  }
}

TEST_CASE("a small Map whose header does not match its list is a defect") {
  const Image valid = run({}, 1, 3, 100);
  REQUIRE(defect_of(valid) == "");
  const auto defect_with = [&](std::size_t offset, std::uint32_t value) {
    Image image = valid;
    State& state = reinterpret_cast<Root&>(image[sizeof(ArenaHeader)]).state;
    std::memcpy(reinterpret_cast<std::byte*>(&state.map) + offset, &value, sizeof value);
    return defect_of(image);
  };
  for (const std::uint32_t value : {0U, 2U, 4U, 9U, UINT32_MAX}) {
    CHECK(defect_with(offsetof(detail::StoredMap, size), value) != "");
    CHECK(defect_with(offsetof(detail::StoredMap, root), value) != "");
    CHECK(defect_with(offsetof(detail::StoredMap, first), value | 1U) != "");
    CHECK(defect_with(offsetof(detail::StoredMap, last), value | 1U) != "");
  }
}

TEST_CASE("a Vector whose size exceeds its block is a defect") {
  Image image = run({}, 1, 10, 100);
  std::memset(&image[sizeof(ArenaHeader) + sizeof(ActorHeader) + sizeof(BlockRef)], 0xFF, 4);
  CHECK(defect_of(image).starts_with("the size of a Vector exceeds its capacity"));
}

TEST_CASE("an empty Stream with offsets is a defect") {
  Image image = run(run({}, 1, 10, 100), 2, 10, 0);
  auto& stream =
      const_cast<detail::StoredStream&>(reinterpret_cast<Root&>(image[sizeof(ArenaHeader)]).state.events.stored());
  REQUIRE(defect_of(image) == "");
  stream.head = 16;
  stream.wrap = 32;
  CHECK(defect_of(image).starts_with("the end of a Stream does not match its events"));
}

// The check is sufficient if an image that passes it still passes after handlers have changed it.
TEST_CASE("a forged image is rejected, or the containers keep it free of defects") {
  const Image valid = run(run({}, 1, 300, 95), 2, 30, 30);
  std::vector<std::size_t> used_words;
  for (std::size_t at = 0; at < valid.size(); at += 4)
    if (valid[at] != std::byte{0} || at < sizeof(ArenaHeader) + sizeof(Root)) used_words.push_back(at);
  std::uint64_t rejected = 0;
  const std::uint64_t seeds = lockstep::testing::from_environment("LOCKSTEP_SEEDS", 1500);
  for (std::uint64_t seed = 1; seed <= seeds; ++seed) {
    std::mt19937_64 random(seed);
    const auto any_word = [&] {
      return random() % 8 == 0 ? random() % valid.size() / 4 * 4 : used_words[random() % used_words.size()];
    };
    Image forged = valid;
    const std::size_t at = random() % 8 == 0 ? used_words[random() % 100] : any_word();
    if (at == offsetof(ArenaHeader, capacity_pages)) continue;  // Loading a snapshot compares it with arena_bytes.
    std::uint32_t old = 0;
    std::uint32_t other = 0;
    std::memcpy(&old, &valid[at], sizeof old);
    std::memcpy(&other, &valid[any_word()], sizeof other);
    const std::uint32_t values[] = {
        0, old + 1, old - 1, old * 2, other, UINT32_MAX, static_cast<std::uint32_t>(random())};
    std::memcpy(&forged[at], &values[random() % std::size(values)], sizeof old);
    if (!defect_of(forged).empty()) {
      ++rejected;
      continue;
    }
    CAPTURE(seed);
    CAPTURE(at);
    REQUIRE(defect_of(run(forged, seed, 150, seed % 2 == 0 ? 20 : 70)) == "");
  }
  CHECK(rejected > seeds / 5);
}

}  // namespace lockstep::arena_check_test
