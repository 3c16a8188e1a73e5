// SPDX-License-Identifier: Apache-2.0
// Tests streams through TestKit, which also checks every write and replays each test on three executors.
#include "lockstep/stream.hpp"

#include <doctest/doctest.h>

#include <random>

#include "journal/testing/scratch_directory.hpp"
#include "lockstep/test_kit.hpp"
#include "test_messages_generated.h"

namespace lockstep::stream_test {

using namespace lockstep::testing;
using namespace std::chrono_literals;
using enum StreamItemKind;

enum Op : std::uint32_t { publish, publish_and_throw, release, stop, lock, fill_arena };
constexpr std::uint64_t hidden = 1'000'000;
constexpr std::uint64_t poisoned = 1'000'001;

template <class Feed, class Extra = Array<std::uint64_t, 1>, class Retired = Retires<>>
struct Publisher {
  static constexpr auto name = "publisher";
  static constexpr std::uint64_t arena_bytes = 64 << 10;
  using Accepts = lockstep::Accepts<Do, Look>;
  using Retires = Retired;

  Extra extra;
  Feed feed;
  Vector<std::uint8_t> ballast;
  std::uint64_t is_locked = 0;

  void on(const Do& m, Context& cx) {
    if (m.op() <= publish_and_throw) {
      const StreamPosition position = cx.publish<Do>(feed, m);
      if (m.op() == publish_and_throw || position != feed.end() ||
          feed.template get_if<Do>(position.number)->a() != m.a())
        throw std::runtime_error("failed");
    }
    if constexpr (Feed::retention.is_held) {
      if (m.op() == release) feed.release(m.a());
    }
    if (m.op() == stop) cx.stop();
    if (m.op() == lock) is_locked = 1;
    if (m.op() == fill_arena) ballast.resize(56 << 10);
  }
  void on(const Look&, Query& q) const {
    bool has_room = true;
    if constexpr (Feed::retention.is_held) has_room = feed.has_room(64);
    q.reply<Do>(0U, feed.size(), has_room ? 1U : 0U, feed.end());
  }

  bool may_read(std::string_view, const Query&) const { return is_locked == 0; }
  bool may_read(const Count&, const Query&) const { return true; }
  bool may_read(const Do& m, const Query&) const {
    if (m.a() == poisoned) throw std::runtime_error("poisoned");
    return m.a() != hidden;
  }
};
using Plain = Publisher<Stream<16384, Do, Count>>;
using Held = Publisher<HeldStream<1024, Do, Count>>;

template <class A>
struct Kit : TestKit<A> {
  using TestKit<A>::TestKit;
  void run(Op op, std::uint64_t a = 0, TrapKind trap = TrapKind::none, const std::string& text = "") {
    this->advance(1ms);
    this->template send<Do>(ref<A>(1), std::uint32_t{op}, a, 0U, text);
    trap == TrapKind::none ? this->expect_no_reply() : this->expect_trap(trap);
  }
  std::vector<TestStreamItem> after(StreamPosition position = {}) { return this->events(ref<A>(1), "feed", position); }
  StreamPosition end() {
    StreamPosition position;
    this->template query<Look>(ref<A>(1), 0U);
    this->template expect<Do>([&](const Do& m) {
      position = StreamPosition::parse(m.text()->string_view()).value();
      has_room = m.b() != 0;
    });
    return position;
  }
  bool has_room = false;
};

TEST_CASE("a position has exactly one text form") {
  CHECK(StreamPosition{3, 17, 99}.text() == "3-17-99");
  const StreamPosition largest{UINT64_MAX, UINT64_MAX, -1};
  CHECK(StreamPosition::parse(largest.text()) == largest);
  for (const char* text : {"", "1-2", "1-2-3-", "1-2-3x", "01-2-3", "1+2+3", "1-2--3", "18446744073709551616-0-0"})
    CHECK_MESSAGE(!StreamPosition::parse(text), text);
}

TEST_CASE("a stream keeps the latest events of any size, and none from a trapped handler") {
  Kit<Plain> kit;
  std::mt19937 random(1);
  std::vector<std::string> texts;
  std::vector<StreamPosition> positions{{}};
  for (std::size_t i = 0; i < 700; ++i) {
    const std::string text(random() % (i / 100 % 3 == 2 ? 3000 : 20), static_cast<char>('a' + i % 26));
    if (random() % 4 == 0) kit.run(publish_and_throw, 0, TrapKind::exception, text + text);
    kit.run(publish, i, TrapKind::none, text);
    texts.push_back(text);
    positions.push_back(kit.end());
    if (i % 5 != 0) continue;
    std::uint64_t number = i - random() % std::min<std::size_t>(i + 1, 150);
    for (const TestStreamItem& item : kit.after(positions[number])) {
      if (item.kind == gap) {
        REQUIRE(item.position.number > std::exchange(number, item.position.number));
        REQUIRE(i - number >= 3);
      } else {
        REQUIRE(item.as<Do>()->text()->str() == texts.at(number++));
      }
      REQUIRE(item.position == positions[number]);
    }
    REQUIRE(number == i + 1);
  }
  CHECK(kit.after().at(0).kind == gap);
  const StateView feed = kit.state(ref<Plain>(1))["feed"];
  CHECK(feed.entries().size() == kit.after().size() - 1);
  CHECK(feed.entries().back().index == 700);
  CHECK(!feed.find("[1]"));
  kit.run(publish, 0, TrapKind::stream_full, std::string(16384, 'x'));
}

TEST_CASE("a stream that cannot grow drops events instead of failing its publisher") {
  Kit<Plain> kit;
  kit.run(fill_arena);
  for (std::uint64_t i = 0; i < 100; ++i) kit.run(publish, i);
  CHECK(kit.after().at(0).kind == gap);
}

TEST_CASE("a held stream keeps its events until they are released") {
  Kit<Held> kit;
  for (std::uint64_t i = 0; i < 12; ++i) kit.run(publish, i, TrapKind::none, "eighty bytes");
  kit.run(publish, 0, TrapKind::stream_full);
  kit.run(stop, 0, TrapKind::held_events);
  kit.run(release, 13, TrapKind::misuse);
  const StreamPosition full = kit.end();
  CHECK(!kit.has_room);
  CHECK(kit.after().size() == 12);
  kit.run(release, 2);
  kit.run(release, 1);
  CHECK(kit.end() == full);
  CHECK(kit.has_room);
  kit.run(publish);
  CHECK(kit.after().at(1).position.number == 3);
  kit.run(release, 12);
  CHECK(kit.after(full).at(0).kind == event);
  kit.run(release, 13);
  kit.run(stop);
}

TEST_CASE("a position of another actor or history gives a reset, and a future position waits") {
  Kit<Plain> kit;
  CHECK(kit.after().empty());
  kit.run(release);
  const StreamPosition empty = kit.end();
  kit.run(publish, 1);
  const auto [born, number, time_ns] = kit.end();
  CHECK(kit.after(empty).size() == 1);
  CHECK(kit.after({born, number + 1, time_ns}).empty());
  CHECK(kit.after({born + 9, 1, time_ns + 1}).empty());
  CHECK(kit.after({.born = born + 9}).empty());
  CHECK(kit.after({born, number, time_ns - 1}).at(0).kind == reset);
  CHECK(kit.after({born, number + 1, time_ns - 1}).at(0).kind == reset);
  CHECK(kit.after({born + 9, 1, time_ns - 1}).at(0).kind == reset);

  kit.run(stop);
  const TestStreamItem stopped = kit.after({born, number, time_ns}).at(0);
  CHECK(stopped.kind == reset);
  CHECK(kit.after(stopped.position).empty());
  kit.run(publish, 2);
  CHECK(kit.after(stopped.position).at(0).as<Do>()->a() == 2);
  CHECK(kit.after(empty).at(0).kind == reset);
}

TEST_CASE("may_read hides events and denies streams") {
  Kit<Plain> kit;
  kit.run(publish, hidden);
  kit.run(publish, 2);
  CHECK(kit.after().at(0).position.number == 2);
  kit.run(publish, poisoned);
  CHECK_THROWS_WITH(kit.after(), doctest::Contains("poisoned"));
  kit.run(lock);
  CHECK_THROWS_WITH(kit.after(kit.end()), doctest::Contains("may_read() returned false"));
}

TEST_CASE("positions survive an upgrade that changes a stream or the fields around it") {
  const ScratchDirectory directory;
  Kit<Plain> old;
  for (std::uint64_t i = 1; i <= 300; ++i) old.run(publish, i);
  const std::vector<TestStreamItem> before = old.after();
  const TestKitOptions options{.release = 2, .snapshot = old.save_snapshot(directory.path())};

  Kit<Publisher<HeldStream<32768, Count, Do>, Array<std::uint64_t, 3>>> larger(options);
  CHECK(std::ranges::equal(larger.after(), before, [](const TestStreamItem& a, const TestStreamItem& b) {
    return a.position == b.position && a.message == b.message;
  }));
  Kit<Publisher<Stream<512, Do>, Array<std::uint64_t, 1>, Retires<"lockstep.testing.Count">>> smaller(options);
  smaller.run(publish, 301);
  CHECK(smaller.after(before[1].position).at(0).kind == gap);
  CHECK(smaller.after(before.back().position).at(0).as<Do>()->a() == 301);

  CHECK_THROWS_WITH(Kit<Held>{options}, doctest::Contains("capacity of a HeldStream"));
  using WithoutCount = Kit<Publisher<Stream<16384, Do>>>;
  CHECK_THROWS_WITH(WithoutCount{options},
                    doctest::Contains("would miss the stored events of type lockstep.testing.Count"));
}

}  // namespace lockstep::stream_test
