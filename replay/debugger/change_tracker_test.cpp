// SPDX-License-Identifier: Apache-2.0
#include "replay/debugger/change_tracker.hpp"

#include <doctest/doctest.h>

#include <random>
#include <set>

#include "actors/testing/sample_state.hpp"

namespace lockstep::change_tracker_test {

using Lines = std::multiset<std::string>;

struct State {
  Map<std::uint32_t, std::uint32_t> map_a, map_b;
  HashMap<String, Vector<std::uint32_t>> lists_a, lists_b;
  Vector<String> names;
  Ring<std::uint32_t> queue;
  Pool<std::uint32_t> pool;
  Vector<Handle<std::uint32_t>> handles;
  Optional<std::uint32_t> last;
  Array<std::uint32_t, 10> counts;
  std::uint32_t number = 0;
};

/// Modifies a State the way a handler would, and records the ranges that were written.
struct Steps final : WriteObserver {
  StateDescriptor descriptor = describe_state<State>();
  StandaloneArena memory{8U << 20U};
  State& state = *::new (memory.arena().at(memory.arena().allocate(sizeof(ActorHeader) + sizeof(State))) +
                         sizeof(ActorHeader)) State{};
  std::vector<WrittenRange> writes;

  void on_write_event(const Arena&, WriteEvent event, std::uint64_t offset, std::uint64_t bytes) override {
    if (event != WriteEvent::inspect) writes.push_back({offset, bytes, event});
  }
  WrittenImage run(const std::function<void()>& step) {
    writes.clear();
    memory.arena().observe_writes(this);
    step();
    memory.commit();
    return {memory.arena().image(), writes};
  }
  StateView view() { return {descriptor, memory.arena().image()}; }
};

void mutate(State& state, std::mt19937_64& random) {
  const auto below = [&](std::size_t limit) { return static_cast<std::uint32_t>(random() % limit); };
  const std::uint32_t key = below(2) == 0 ? below(3) : below(150);
  const std::uint32_t value = below(3);
  const std::string name = (key % 2 == 0 ? "a rather long name " : "") + std::to_string(key % 30);
  const std::function<void()> operations[] = {
      [&] { state.map_a[key] = value; },
      [&] { state.map_a.erase(key); },
      [&] {
        for (std::uint32_t i = 0; i < 40; ++i) value == 0 ? state.map_a.erase(key + i) : state.map_a[key + i];
      },
      [&] { state.lists_a[name].push_back(value); },
      [&] { state.lists_a[name] = std::move(state.lists_b["1"]); },
      [&] { state.lists_a.erase(name); },
      [&] { value == 0 ? std::swap(state.map_a, state.map_b) : std::swap(state.lists_a, state.lists_b); },
      [&] { state.names.push_back(String(name)); },
      [&] {
        if (!state.names.empty()) state.names.erase(state.names.begin());
      },
      [&] { value == 0 || state.queue.empty() ? void(state.queue.push_back(key)) : state.queue.pop_front(); },
      [&] { state.queue.push_front(key); },
      [&] { state.handles.push_back(state.pool.insert(key)); },
      [&] {
        if (!state.handles.empty()) state.pool.erase(state.handles[below(state.handles.size())]);
      },
      [&] { value == 0 ? state.last.reset() : void(state.last = key); },
      [&] { state.counts[key % 10] = value; },
      [&] {
        if (key > 120) state = {};
      },
  };
  operations[below(std::size(operations))]();
}

/// Returns the changes as text. Omits those in the Ring `queue`, because ChangeTracker and diff() number its elements
/// differently.
Lines lines_of(const std::vector<FieldChange>& changes) {
  Lines lines;
  for (const FieldChange& change : changes) {
    if (!change.path.starts_with("queue")) lines.insert(change.text());
  }
  return lines;
}

std::vector<FieldChange> full_diff(const StateView& before, const StateView& after) {
  const auto value = [](const StateView& view) { return FieldValue{view.text(8), ""}; };
  std::vector<FieldChange> changes;
  for (const StateDifference& each : diff(before, after))
    changes.push_back({each.path, each.left.transform(value), each.right.transform(value)});
  return changes;
}

TEST_CASE("the tracked changes of an actor equal a comparison of its whole state") {
  std::mt19937_64 random(1);
  Steps steps;
  ChangeTracker tracker;
  tracker.follow(steps.view(), steps.run([] {}));
  for (int step = 0; step < 600; ++step) {
    CAPTURE(step);
    const std::vector<std::byte> before = steps.memory.copy_image();
    const WrittenImage image = steps.run([&] {
      for (auto count = random() % 6; count != 0; --count) mutate(steps.state, random);
    });
    REQUIRE(lines_of(tracker.update(steps.view(), image)) ==
            lines_of(full_diff({steps.descriptor, before}, steps.view())));
  }
}

TEST_CASE("the changes that are found from the undo log equal a comparison of the whole state") {
  std::mt19937_64 random(3);
  Steps steps;
  steps.run([] {});
  int plain_steps = 0;
  for (std::uint32_t step = 0; step < 400; ++step) {
    CAPTURE(step);
    const std::vector<std::byte> before = steps.memory.copy_image();
    ChangeTracker tracker;
    std::optional<std::vector<FieldChange>> plain;
    const WrittenImage image = steps.run([&] {
      Arena& arena = steps.memory.arena();
      arena.commit();
      REQUIRE(arena.begin_step(padded_bytes(sizeof(ActorHeader) + sizeof(State))));
      steps.state.number = step / 2;
      for (auto count = random() % 4; count != 0; --count) mutate(steps.state, random);
      plain = plain_field_changes(steps.descriptor, arena);
      tracker.follow_before_step(steps.descriptor, arena);
    });
    const Lines expected = lines_of(full_diff({steps.descriptor, before}, steps.view()));
    REQUIRE(lines_of(tracker.update(steps.view(), image)) == expected);
    if (!plain) continue;
    REQUIRE(lines_of(*plain) == expected);
    ++plain_steps;
  }
  CHECK(plain_steps > 50);
}

TEST_CASE("a value that is updated only on demand reports exactly the steps that change it") {
  for (const std::string path : {"map_a[0]", "map_b[70]", "lists_a[\"1\"]", "lists_a[\"a rather long name 2\"][0]",
                                 "lists_b", "names[1]", "names", "queue[2]", "pool[1]", "last", "counts[1]"}) {
    std::mt19937_64 random(2);
    Steps steps;
    ValueLocator locator(steps.descriptor, parse_field_path(steps.descriptor, path).value());
    ChangeTracker tracker(path);
    const WrittenImage first = steps.run([] {});
    tracker.follow(locator.find(first.bytes), first);
    const auto text = [&] {
      return steps.view().find(path).transform([](const StateView& view) { return view.text(); });
    };
    int changed = 0;
    for (int step = 0; step < 600; ++step) {
      INFO(path, " at step ", step);
      const auto before = text();
      const WrittenImage image = steps.run([&] {
        for (int count = 0; count < 3; ++count) mutate(steps.state, random);
      });
      const bool is_due = locator.may_have_moved(image) || tracker.may_have_changed(image);
      const bool notifies_sender = is_due && !tracker.update(locator.find(image.bytes), image).empty();
      REQUIRE(notifies_sender == (before != text()));
      changed += notifies_sender ? 1 : 0;
    }
    CHECK(changed > 2);
  }
}

TEST_CASE("an update reads only the written parts of large containers") {
  Steps steps;
  State& state = steps.state;
  const WrittenImage filled = steps.run([&] {
    for (std::uint32_t i = 0; i < 1000; ++i) {
      state.lists_a[std::to_string(i)].push_back(state.map_a[i] = i);
      state.queue.push_back(i);
    }
  });
  ChangeTracker tracker;
  tracker.follow(steps.view(), filled);
  // Hide these writes from the tracker. It would report them only if it wrongly scanned the whole state.
  steps.run([&] { state.map_a[500] = state.lists_a["500"][0] = state.queue[500] = 0; });
  ValueLocator present(steps.descriptor, parse_field_path(steps.descriptor, "map_a[999]").value());
  ValueLocator absent(steps.descriptor, parse_field_path(steps.descriptor, "map_a[1001]").value());
  REQUIRE((present.find(filled.bytes) && !absent.find(filled.bytes)));
  const WrittenImage image = steps.run([&] {
    state.map_a[1000] = 1;
    state.lists_a.erase("7");
    state.queue.pop_front();
    state.queue.push_back(5);
    state.queue[10] = 6;
  });
  std::string text;
  for (const FieldChange& change : tracker.update(steps.view(), image)) text += change.text() + "; ";
  CHECK(
      text ==
      R"(map_a[1000]: none -> 1; lists_a["7"]: [7] -> none; queue[0]: 0 -> none; queue[10]: 11 -> 6; queue[999]: none -> 5; )");
  CHECK_FALSE((present.may_have_moved(image) || absent.may_have_moved(image)));
}

}  // namespace lockstep::change_tracker_test
