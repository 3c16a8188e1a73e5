// SPDX-License-Identifier: Apache-2.0
#include "lockstep/migrate.hpp"

#include <doctest/doctest.h>

#include <random>

#include "actors/src/state/arena_check.hpp"
#include "actors/src/state/state_converter.hpp"
#include "actors/testing/library_values.hpp"
#include "actors/testing/sample_state.hpp"
#include "lockstep/set.hpp"
#include "lockstep/table.hpp"

namespace lockstep::migrate_test {

using std::int16_t, std::int32_t, std::int64_t, std::uint8_t;

template <class T>
struct Box {
  T value = {};
};

template <class T>
T& construct_root(StandaloneArena& memory) {
  return *::new (memory.arena().at(memory.arena().allocate(sizeof(ActorHeader) + sizeof(T))) + sizeof(ActorHeader)) T{};
}

/// Returns the converted state as text, or "rejected: ..." if the types do not allow it, or "failed: ...".
template <class Old, class New>
std::string migrated(void (*fill)(Old&) = nullptr, void (*use)(New&) = nullptr, std::uint32_t from = 1) {
  StandaloneArena old_memory;
  Old& old = construct_root<Old>(old_memory);
  if (fill != nullptr) fill(old);
  old_memory.commit();
  const StateDescriptor before = StateDescriptor::decode(describe_state<Old>().encode()).value();
  detail::ConversionPlan plan(before, from, from + 1);
  plan.add(before.root(), detail::state_table<New>());
  if (!plan.problems().empty()) return "rejected: " + plan.problems()[0].text();

  StandaloneArena memory;
  const FinalStep step(memory.arena());
  New& state = construct_root<New>(memory);
  try {
    detail::StateConverter::run(plan, {before, old_memory.arena().image()}, detail::state_table<New>(),
                                reinterpret_cast<std::byte*>(&state));
  } catch (...) {
    const auto failure = detail::ConversionFailure::current();
    return "failed: " + failure.path + ": " + failure.reason;
  }
  const StateDescriptor after = describe_state<New>();
  CHECK(detail::find_arena_defect(memory.arena().image(), after) == "");
  if (use != nullptr) use(state);
  const std::string text = StateView(after, memory.arena().image()).text();
  state.~New();
  CHECK(memory.arena().header().allocated_bytes == class_bytes(size_class(sizeof(ActorHeader) + sizeof(New))));
  return text;
}

template <class New, class Old>
std::string converted(Old value) {
  static Old stored;
  stored = value;
  return migrated<Box<Old>, Box<New>>([](Box<Old>& box) { box.value = stored; });
}

struct Seat {
  int16_t number = 0;
  String holder;
  auto operator<=>(const Seat&) const = default;
};
struct WiderSeat {
  String holder;
  int64_t number = 0;
  bool is_paid = true;
  auto operator<=>(const WiderSeat&) const = default;
};

TEST_CASE("an upgrade converts between String and FixedString, and fails if a text does not fit") {
  const auto fill = [](Box<String>& box) { box.value = "a text with a block"; };
  CHECK(migrated<Box<String>, Box<FixedString<19>>>(fill) == R"({value: "a text with a block"})");
  CHECK(migrated<Box<String>, Box<FixedString<18>>>(fill).starts_with("failed: .value: the stored text has 19 bytes"));
  CHECK(converted<String>(FixedString<20>("a text with a block")) == R"({value: "a text with a block"})");
  CHECK(converted<FixedString<4>>(FixedString<20>("four")) == R"({value: "four"})");
  using Names = Box<Map<FixedString<4>, int>>;
  const auto add = [](Names& names) { names.value["ann"] = 1; };
  CHECK(migrated<Names, Box<Map<FixedString<4>, int64_t>>>(add) == R"({value: {"ann": 1}})");
  CHECK(migrated<Names, Box<Map<String, int>>>(add) == R"({value: {"ann": 1}})");
}

TEST_CASE("an upgrade converts a library's value type by the names of its fields") {
  struct Point {
    double y = 0, x = 0, z = 3;
  };
  struct Height {
    float y = 0;
  };
  CHECK(converted<Point>(testing::LibraryVector(1.5, 2.5)).starts_with("{value: {y: 2.5, x: 1.5, z: 3"));
  CHECK(converted<testing::LibraryVector>(Height{2.5}) == "{value: {x: 0, y: 2.5}}");
  using Cells = Box<HashSet<testing::LibraryCell>>;
  const auto fill = [](Cells& cells) { cells.value.insert({1, 2}); };
  CHECK(migrated<Cells, Box<Set<testing::LibraryCell>>>(fill) == "{value: {{row: 1, at_1: 2}}}");
}

TEST_CASE("an upgrade changes between a primary key of one member and one of several") {
  struct Line {
    int32_t order = 0;
    int16_t number = 0;
    uint8_t quantity = 0;
  };
  using Single = Box<Table<&Line::number>>;
  using Compound = Box<Table<primary_key<&Line::order, &Line::number>>>;
  const auto fill = [](auto& lines) { lines.value.insert({7, 1, 3}); };
  CHECK(migrated<Single, Compound>(fill) == "{value: {{order: 7, number: 1}: {order: 7, number: 1, quantity: 3}}}");
  CHECK(migrated<Compound, Single>(fill) == "{value: {1: {order: 7, number: 1, quantity: 3}}}");
}

TEST_CASE("an upgrade rebuilds the indexes of a Table, and converts sets and the order of a map") {
  using Seats = Box<Table<&Seat::number>>;
  const auto fill = [](Seats& seats) {
    seats.value.insert({1, "the holder with a long name"});
    seats.value.insert({2, "alice"});
    seats.value.insert({3, "alice"});
  };
  using Indexed = Box<Table<&WiderSeat::number, Index<"holder", &WiderSeat::holder>>>;
  CHECK(migrated<Seats, Indexed>(fill, [](Indexed& seats) {
          for (const WiderSeat* seat; (seat = seats.value.by<"holder">().get_if("alice")) != nullptr;)
            seats.value.erase(seat->number);
        }) == R"({value: {1: {holder: "the holder with a long name", number: 1, is_paid: true}}})");
  CHECK(migrated<Seats, Box<Table<&Seat::holder>>>(fill).starts_with("failed: .value[3]: another row has the same"));
  CHECK(migrated<Seats, Box<Map<int32_t, Seat, std::greater<>>>>(fill).starts_with("{value: {3: "));
  CHECK(
      compare(describe_state<Seats>(), describe_state<Box<Table<&Seat::number, Index<"a", &Seat::holder>>>>()).size() ==
      1);

  using ByNumber = Box<Map<int16_t, Seat>>;
  CHECK(migrated<ByNumber, Indexed>([](ByNumber& seats) { seats.value[4] = {4, "bob"}; }).starts_with("{value: {4: "));
  CHECK(migrated<ByNumber, Indexed>([](ByNumber& seats) { seats.value[4] = {5, "bob"}; }).contains("key differs"));

  using Keys = Box<HashSet<Seat>>;
  CHECK(migrated<Keys, Box<Set<WiderSeat>>>([](Keys& keys) {
          keys.value.insert({7, "the holder with a long name"});
        }) == R"({value: {{holder: "the holder with a long name", number: 7, is_paid: true}}})");
  CHECK(converted<Int128>(UINT64_MAX) == "{value: 18446744073709551615}");
}

TEST_CASE("a number is converted only if its new type is wider") {
  CHECK(converted<int64_t>(int16_t{-7}) == "{value: -7}");
  CHECK(converted<int16_t>(uint8_t{255}) == "{value: 255}");
  CHECK(converted<double>(0.5F) == "{value: 0.5}");
  CHECK(converted<Optional<int64_t>>(7) == "{value: 7}");
  CHECK(converted<Fixed<4>>(Fixed<2>::of_units(-150)) == "{value: -1.5000}");
  CHECK(converted<std::chrono::milliseconds>(std::chrono::seconds(3)) == "{value: PT3S}");
  CHECK(converted<Fixed<4>>(Fixed<2>::of_units(INT64_MAX / 99)).contains("overflows"));
  CHECK(converted<int16_t>(7).starts_with("rejected: state field value cannot be converted from int32 to int16"));
  CHECK(converted<std::uint64_t>(7).starts_with("rejected"));
  CHECK(converted<int32_t>(7U).starts_with("rejected"));
  CHECK(converted<Fixed<2>>(int64_t{7}).starts_with("rejected"));
  CHECK(converted<Fixed<2>>(Fixed<4>()).starts_with("rejected"));
  CHECK(converted<Array<int32_t, 3>>(Array<int16_t, 2>{{1, 2}}) == "{value: [1, 2, 0]}");
  CHECK(converted<Array<int16_t, 1>>(Array<int16_t, 2>{{1, 2}}).starts_with("rejected"));
}

struct Narrow {
  int16_t a = 0, b = 0;
  friend auto operator<=>(const Narrow&, const Narrow&) = default;
};
struct Wide {
  int64_t b = 0;
  int32_t added = 9, a = 0;
  friend auto operator<=>(const Wide&, const Wide&) = default;
};

template <class Item>
struct Containers {
  Map<Item, Vector<Item>> map;
  HashMap<Item, Optional<Item>> hashed;
  Pool<Item> pool;
  Ring<Item> ring;
  Vector<Handle<Item>> handles;
  Vector<Array<Item, 2>> pairs;
  Vector<Containers> children;
  String text{"an initial text that needs a block"};
  Cursor<> cursor;

  static void change(Containers& all) {
    for (int16_t n = 0; n < 70; ++n) {
      Item item;
      item.a = n;
      item.b = static_cast<int16_t>(-n);
      all.map[item].push_back(item);
      if (auto& entry = all.hashed[item]; n % 2 == 0) entry = item;
      all.handles.push_back(all.pool.insert(item));
      all.ring.push_front(item);
      all.pairs.push_back({{item, item}});
    }
    for (std::size_t i = 0; i < all.handles.size(); i += 3) all.pool.erase(all.handles[i]);
    all.ring.push_back({});
    all.ring.sweep(all.cursor, 5, [](Item& item) { item.a = 1000; });
    all.children.emplace_back().text = "child";
    all.text += "!";
  }
};

TEST_CASE("migrated containers behave as if they had always held the new type") {
  using New = Containers<Wide>;
  const auto change_twice = [](New& all) {
    New::change(all);
    New::change(all);
  };
  const std::string expected = migrated<New, New>(nullptr, change_twice);
  REQUIRE(expected.starts_with("{map: {{b: -69, added: 9, a: 69}"));
  CHECK(migrated<Containers<Narrow>, New>(Containers<Narrow>::change, New::change) == expected);
}

TEST_CASE("every compiler migrates to the same bytes") {
  migrated<Containers<Narrow>, Containers<Wide>>(Containers<Narrow>::change, [](Containers<Wide>&) {
    CHECK(xxh3_64(Arena::current().image()) == 13103088064984120440U);
  });
}

TEST_CASE("migration keeps the values of unchanged containers") {
  using testing::SampleState;
  const auto fill = [](SampleState& state) {
    for (int16_t n = 950; n < 1050; ++n) state.add(n);
  };
  const auto image = testing::sample_image(fill);
  CHECK(migrated<SampleState, SampleState>(fill) == StateView(testing::sample_descriptor(), image).text());
}

/// Counts the comparisons that an upgrade makes.
struct CountedKey {
  inline static int comparisons = 0;
  String text;
  friend bool operator==(const CountedKey&, const CountedKey&) = default;
  friend std::strong_ordering operator<=>(const CountedKey& a, const CountedKey& b) {
    ++comparisons;
    return a.text.view() <=> b.text.view();
  }
};

struct Ticket {
  int32_t row = 0;
  int16_t seat = 0;
  String holder;
};

struct Guest {
  struct Name {
    int16_t number = 0;
    Array<String, 2> parts;
    bool operator==(const Name&) const = default;
    auto operator<=>(const Name& other) const { return parts[1].view() <=> other.parts[1].view(); }
  };
  Name name;
  int16_t table = 0;
};

struct Venue {
  Table<&Guest::name, Index<"table", &Guest::table>> guests;
  Map<CountedKey, Vector<String>> notes;
  Table<&Seat::holder, Index<"number", &Seat::number>> seats;
  Table<primary_key<&Ticket::row, &Ticket::seat>, Index<"holder", &Ticket::holder>> tickets;
  HashMap<String, Optional<Seat>> offers;
  Pool<Array<Seat, 2>> pairs;
  Ring<String> queue;

  void add(int16_t n) {
    const std::string name = "the customer with the number " + std::to_string(n * 7919 % 1000);
    notes[{String(name)}].emplace_back(name);
    guests.insert({{n, {{String(name), String(name)}}}, n});
    seats.insert({n, String(name)});
    tickets.insert({n % 7, n, String(name)});
    if (auto& offer = offers[name]; n % 2 == 0) offer = Seat{n, String(name)};
    const auto pair = pairs.insert({{Seat{n, "short"}, Seat{n, String(name)}}});
    queue.push_front(String(name));
    if (n % 3 != 0) return;
    pairs.erase(pair);
    queue.pop_back();
  }
  void fill() {
    for (int16_t n = 0; n < 300; ++n) add(n);
  }
  /// Finds rows through the indexes, and walks the leaves in both directions.
  void change() {
    for (int16_t n = 0; n < 300; n += 2) {
      const String holder = seats.by<"number">().get_if(n)->holder.clone();
      const Ticket& ticket = *tickets.by<"holder">().get_if(holder);
      tickets.erase({ticket.row, ticket.seat});
      seats.erase(holder);
      offers.erase(holder);
      guests.erase(Guest::Name{n, {{holder.clone(), holder.clone()}}});
    }
    for (int i = 0; i < 100; ++i) notes.erase(std::prev(notes.end()));
    for (int16_t n = 300; n < 350; ++n) add(n);
  }
};

TEST_CASE("an upgrade copies unchanged containers without comparing their keys, although their actor has changed") {
  struct Old {
    Venue venue;
  };
  struct New {
    Array<int64_t, 40> added = {};
    Venue venue;
  };
  const auto fill = [](Old& old) {
    old.venue.fill();
    CountedKey::comparisons = 0;
  };
  const std::string copied = migrated<Old, New>(fill, [](New& state) {
    CHECK(CountedKey::comparisons == 0);
    state.venue.change();
  });
  CHECK(copied == migrated<New, New>(nullptr, [](New& state) {
          state.venue.fill();
          state.venue.change();
        }));
}

TEST_CASE("an upgrade copies a small map as a list, also if it had a tree") {
  using Names = Box<Map<int, String>>;
  static int peak = 0;
  const auto fill = [](Names& names) {
    for (int key = 0; key < peak; ++key) names.value[key] = "a longer text";
    names.value.erase(names.value.lower_bound(2), names.value.end());
  };
  const auto check = [](Names&) {
    CHECK(Arena::current().image().size() == Arena::initial_bytes(sizeof(ActorHeader) + sizeof(Names)) + 32 + 2 * 48);
  };
  for (const int each : {2, 20}) {
    peak = each;
    CHECK(migrated<Names, Names>(fill, check) == R"({value: {0: "a longer text", 1: "a longer text"}})");
  }
}

TEST_CASE("an upgrade copies a corrupt image only within its bounds") {
  StandaloneArena old_memory;
  Venue& venue = construct_root<Venue>(old_memory);
  for (int16_t n = 0; n < 60; ++n) venue.add(n);
  old_memory.commit();
  const StateDescriptor before = describe_state<Venue>();
  detail::ConversionPlan plan(before, 1, 2);
  std::mt19937 random(1);
  int failures = 0;
  for (int round = 0; round < 300; ++round) {
    std::vector<std::byte> image = old_memory.copy_image();
    for (int edit = 0; edit < 20; ++edit) image[random() % image.size()] = static_cast<std::byte>(random());
    StandaloneArena memory;
    const FinalStep step(memory.arena());
    try {
      detail::StateConverter::run(plan, {before, image}, detail::state_table<Venue>(),
                                  reinterpret_cast<std::byte*>(&construct_root<Venue>(memory)));
    } catch (const detail::ConversionFailure&) {
      ++failures;
    }
  }
  CHECK(failures > 100);
}

struct Filtered {
  using Retires = lockstep::Retires<"value">;
  Vector<uint8_t> ballast;
  void migrate(From<1>, StateView old) {
    ballast.reserve(600'000);
    Map<int32_t, String> temporary;
    try {
      old["value"].copy_to(temporary);
    } catch (...) {
      CHECK(temporary.empty());
      throw;
    }
  }
};

TEST_CASE("a hook's container can be destroyed after the arena has filled up during copy_to()") {
  using Old = Box<Map<int32_t, String>>;
  const auto fill = [](Old& old) {
    for (int32_t n = 0; n < 2000; ++n) old.value[n] = std::string(250, 'x');
  };
  CHECK(migrated<Old, Filtered>(fill).contains("exceeds the limit"));
}

struct Cents {
  int64_t cents = 3, owner = 4;
};
struct Micros {
  int64_t holder = 0, micros = 0;
  using Renames = lockstep::Renames<"owner", "holder">;
  using Retires = lockstep::Retires<"cents">;
  void migrate(From<1>, StateView old) { micros = old["cents"].as<int16_t>() * 10'000; }
};

TEST_CASE("a field is dropped only if it is retired") {
  CHECK(converted<Box<int64_t>>(Cents{}).starts_with("rejected: state field value.cents would be lost"));
  CHECK(converted<Micros>(Cents{}) == "{value: {holder: 4, micros: 30000}}");
}

TEST_CASE("a rename cannot merge two fields") {
  struct Merged {
    int64_t owner = 0;
    using Renames [[maybe_unused]] = lockstep::Renames<"cents", "owner">;
  };
  CHECK(converted<Merged>(Cents{}).starts_with("rejected: state field value.cents cannot be renamed to owner"));
}

TEST_CASE("a failed conversion names the index of the element") {
  const auto fill = [](Box<Vector<Cents>>& old) {
    old.value.resize(3);
    old.value[1].cents = 99'999;
  };
  CHECK(migrated<Box<Vector<Cents>>, Box<Vector<Micros>>>(fill).starts_with("failed: .value[1]: 99999 is"));
}

TEST_CASE("an upgrade fails if a hook copies to a narrower type or throws an unknown type") {
  struct Narrowing {
    int16_t value = 0;
    void migrate(From<1>, StateView old) { old.copy_to(value); }
  };
  struct Throwing {
    int16_t value = 0;
    void migrate(From<1>, StateView) { throw 7; }
  };
  CHECK(converted<Narrowing>(7).starts_with("failed: .value: in copy_to(), the value cannot be converted from int32"));
  CHECK(converted<Throwing>(7) == "failed: .value: migrate() threw an exception of an unknown type");
}

struct TwoHooks {
  int64_t value = 0;
  void migrate(From<7>, StateView) { value += 7; }
  void migrate(From<9>, const StateView&) { value += 9; }
};

TEST_CASE("a hook runs only in the upgrade from its release") {
  CHECK(migrated<Micros, Micros>([](Micros& old) { old.micros = 5; }, nullptr, 2) == "{holder: 0, micros: 5}");
  CHECK(migrated<Box<int64_t>, TwoHooks>(nullptr, nullptr, 9) == "{value: 9}");
  CHECK(migrated<Box<int64_t>, TwoHooks>(nullptr, nullptr, 10) == "{value: 0}");
  CHECK(migrated<Box<int64_t>, TwoHooks>(nullptr, nullptr, 8).contains("set `.release = 10`"));
}

TEST_CASE("a hook with the wrong number does not drop or keep a retired value") {
  struct Scaled {
    int64_t value = 0;
    using Retires [[maybe_unused]] = lockstep::Retires<"value">;
    void migrate(From<1>, StateView old) { value = old["value"].as<int64_t>() * 100; }
  };
  CHECK(migrated<Cents, Micros>(nullptr, nullptr, 2).contains("use From<2> and `.release = 3`"));
  CHECK(migrated<Box<int32_t>, Scaled>(nullptr, nullptr, 2).contains("use From<2> and `.release = 3`"));
  CHECK(migrated<Scaled, Scaled>([](Scaled& old) { old.value = 5; }, nullptr, 2) == "{value: 5}");
}

struct Rekeyed {
  Map<String, Micros> value;
  using Retires = lockstep::Retires<"value">;
  void migrate(From<1>, StateView old) {
    for (const StateEntry& entry : old["value"].entries()) entry.value.copy_to(value["#" + entry.key->text()]);
  }
};
struct Parity {
  int32_t odd = 0;
  void migrate(From<1>, StateView old) { odd = old.as<int32_t>() % 2; }
  friend auto operator<=>(const Parity&, const Parity&) = default;
};

TEST_CASE("hooks change the types of keys and values, and failures name the value") {
  using Old = Box<Map<int32_t, Cents>>;
  using New = Box<HashMap<Parity, Micros>>;
  const auto one = [](Old& old) { old.value[5] = {}; };
  CHECK(migrated<Old, Rekeyed>(one) == R"({value: {"#5": {holder: 4, micros: 30000}}})");
  CHECK(migrated<Old, New>(one) == "{value: {{odd: 1}: {holder: 4, micros: 30000}}}");
  CHECK(migrated<Old, New>([](Old& old) { old.value[5] = old.value[7]; }).starts_with("failed: .value[7]: the conv"));
  CHECK(migrated<Old, New>([](Old& old) { old.value[5].cents = 99'999; }).starts_with("failed: .value[5]: 99999 is"));
  CHECK(migrated<Rekeyed, Rekeyed>().contains("is listed in Retires, but has not changed"));
}

template <class Key>
struct alignas(8) Swept {
  HashMap<Key, int16_t> map;
  Cursor<Key> cursor;
};

TEST_CASE("a map does not change its order during a sweep") {
  CHECK(migrated<Swept<int32_t>, Swept<int64_t>>().starts_with("{"));
  CHECK(migrated<Swept<int32_t>, Swept<int64_t>>([](auto& old) { old.cursor.last = 1; }).contains("sweep is in"));
}

enum class Status : uint8_t { open, closed };
enum class Reordered : int16_t { closed = -2, added = 0, open = 404 };
enum class Renamed : uint8_t { done, open };
enum class Flags : uint8_t { a = 1, b = 2, any = 3 };
enum class MoreFlags : uint8_t { a = 1, b = 2, c = 4, any = 7 };
enum Unscoped { first, second, alias = first };
template <class, class>
struct Scope {
  enum class Member : std::uint64_t { bit = 1ULL << 40 };
};

auto local_enum(int, int) {
  enum class Local : uint8_t { only };
  return Local::only;
}

TEST_CASE("enumerators are matched by name") {
  struct Declared {
    Renamed value = {};
    using Renames [[maybe_unused]] = lockstep::Renames<"closed", "done">;
  };
  CHECK(converted<Reordered>(Status::open) == "{value: open}");
  CHECK(converted<Reordered>(Status::closed) == "{value: closed}");
  CHECK(converted<Reordered>(Status{5}).starts_with("failed: .value: the stored value 5 has no name"));
  CHECK(converted<Renamed>(Status::open).starts_with("rejected: state field value lost the enumerator closed"));
  CHECK(converted<Declared>(Box<Status>{Status::closed}) == "{value: {value: done}}");
  CHECK(converted<MoreFlags>(Flags::any) == "{value: 3}");
  CHECK(describe_state<decltype(local_enum(0, 0))>().encode().ends_with(" 0 only=0\n"));
#if __clang_major__ < 20  // Later versions, such as that of ./dev lint, cannot list an enum without a fixed type.
  CHECK(describe_state<Unscoped>().encode().ends_with(" 0 first=0 second=1\n"));
#endif
  CHECK(describe_state<Scope<int, long>::Member>().encode().ends_with(" 0 bit=1099511627776\n"));
}

TEST_CASE("an enum is a name in text, a number in JSON, and either in a path") {
  using State = Box<Map<Reordered, Status>>;
  StandaloneArena memory;
  construct_root<State>(memory).value[Reordered::closed] = Status::closed;
  const StateDescriptor layout = describe_state<State>();
  const StateView view(layout, memory.arena().image());
  CHECK(view["value[closed]"].json() == "1");
  CHECK(view["value[-2]"].text() == "closed");
}

TEST_CASE("enumerator() returns the name of a value, or nothing if it has none") {
  struct State {
    Reordered negative = Reordered::closed;
    Scope<int, long>::Member wide = Scope<int, long>::Member::bit;
    Status unnamed = Status{5};
    String text;
  };
  StandaloneArena memory;
  construct_root<State>(memory);
  const StateDescriptor layout = describe_state<State>();
  const StateView view(layout, memory.arena().image());
  CHECK(view["negative"].enumerator() == "closed");
  CHECK(view["wide"].enumerator() == "bit");
  CHECK(view["unnamed"].enumerator() == "");
  CHECK_THROWS_AS(static_cast<void>(view["text"].enumerator()), StateError);
}

TEST_CASE("comparing state descriptors names a lost enumerator") {
  const auto changes = compare(describe_state<Box<Status>>(), describe_state<Box<Renamed>>());
  CHECK(std::ranges::count(changes, "lost the enumerator closed", &StateChange::what) == 1);
}

}  // namespace lockstep::migrate_test
