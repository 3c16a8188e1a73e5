// SPDX-License-Identifier: Apache-2.0
#include "lockstep/state_view.hpp"

#include <doctest/doctest.h>

#include <cstring>
#include <random>
#include <set>

#include "actors/src/state/sequence_alignment.hpp"
#include "actors/testing/sample_state.hpp"
#include "lockstep/address.hpp"

namespace lockstep::state_view_test {

using testing::sample_descriptor;
using testing::sample_image;
using testing::SampleState;

std::string error_of(const StateView& view, std::string_view path) {
  try {
    return view[path].text();
  } catch (const StateError& error) {
    return error.what();
  }
}

TEST_CASE("a state view finds and lists the same entries as a model") {
  std::set<std::int16_t> model;
  const auto image = sample_image([&](SampleState& state) {
    std::mt19937 random(1);
    for (int step = 0; step < 1500; ++step) {
      const auto n = static_cast<std::int16_t>(static_cast<int>(random() % 2000) - 1000);
      if (model.insert(n).second) {
        state.add(n);
        continue;
      }
      model.erase(n);
      state.accounts.erase(n);
      state.rates.erase(n);
      state.names.erase("customer " + std::to_string(n));
      state.tokens.erase("customer " + std::to_string(n));
      state.queue.pop_front();
    }
  });
  const StateView view(sample_descriptor(), image);
  for (std::int16_t n = -1000; n < 1000; n = static_cast<std::int16_t>(n + 3)) {
    for (const char* prefix : {"accounts[", "rates[", "names[customer ", "tokens[customer "})
      REQUIRE(view.find(prefix + std::to_string(n) + "]").has_value() == model.contains(n));
  }
  for (const char* field : {"accounts", "rates"}) {
    std::vector<std::int16_t> keys;
    for (std::uint64_t first = 0; first < 2000; first += 400) {
      for (const StateEntry& entry : view[field].entries(first, 400)) keys.push_back(entry.key->as<std::int16_t>());
    }
    CHECK(std::ranges::equal(keys, model));
  }
  const auto number = [](const StateEntry& entry) { return entry.value.as<int>(); };
  CHECK(std::ranges::equal(view["queue"].entries(), view["list"].entries(view["list"].size() - model.size()), {},
                           number, number));
  CHECK(std::ranges::equal(view["pool"].entries(), view["list"].entries(), {}, number, number));
  for (const StateEntry& field : view.entries()) {
    for (const StateEntry& entry : field.value.entries(300, 3)) {
      const std::string path = entry.path(field.path());
      CHECK_MESSAGE(view[path].offset() == entry.value.offset(), path);
      CHECK_MESSAGE(view.locate(entry.value.offset()).value().path.starts_with(path), path);
    }
  }
}

TEST_CASE("a state view prints values and explains invalid paths") {
  const auto image = sample_image([](SampleState& state) {
    state.add(1950);
    state.add(-5);
    state.tokens["\"]\xff"] = 1;
  });
  const StateView view(sample_descriptor(), image);
  CHECK(view["accounts[1950].owner"].as<std::string_view>() == "customer 1950");
  CHECK(view["bids[{price: 19.5}]"].as<int>() == 1950);
  CHECK(view["rates[-5]"].as<double>() == -2.5);
  CHECK(view["accounts"].text(1) == R"({-5: {owner: "customer -5", cents: -5}, 1 more})");
  CHECK(view["bids"].text() == "{{price: 19.50}: 1950, {price: -0.05}: -5}");
  CHECK(view["bids"].json() == R"([{"key": {"price": 19.50}, "value": 1950}, {"key": {"price": -0.05}, "value": -5}])");
  CHECK(view["pool"].json().starts_with(R"([{"index": 0, "generation": 1, "value": 1950}, )"));
  CHECK(view["tokens"].json().starts_with(R"([{"key": {"hex": "225dff"}, "value": 1}, {"key": "customer -5")"));
  CHECK(view.json().ends_with(R"("last": null, "limits": ["PT0S", "PT0S"], "tree": {"children": []}})"));
  CHECK(view["tokens"].entries()[0].path() == R"(["\"]\xff"])");
  CHECK(view[R"(tokens["\"]\xff"])"].as<bool>());
  CHECK(!view.locate(view["list[1]"].offset() + 2).value().in_value);
  CHECK(!view.locate(0).has_value());

  CHECK(error_of(view, "accounts[-5].x") == "accounts[-5].x: no field is named 'x'; the fields are: owner, cents");
  CHECK(error_of(view, "rates[70000]") == "rates[70000]: '70000' is not a valid int16");
  CHECK(error_of(view, "list[1") == "list[1: expected ']' at the end");
  CHECK(error_of(view, "list.x") == "list.x: expected a struct, but the value has type vector<int16>");
  CHECK(error_of(view, "last.cents") == "last.cents: no such element");
  CHECK(error_of(view, R"(tokens["\n"])").contains("a string has an invalid escape"));
  CHECK(error_of(view, R"(tokens["\xf"])").contains("a string has an invalid escape"));
  CHECK_THROWS_AS(static_cast<void>(view["list[1]"].as<unsigned>()), StateError);
}

TEST_CASE("a state view prints time points as exact dates, which paths accept") {
  using namespace std::chrono;
  using Instant = sys_time<nanoseconds>;
  struct Times {
    Map<Instant, std::int64_t> instants;
    Vector<sys_seconds> whole;
    sys_time<duration<std::int64_t, std::ratio<1, 3>>> thirds;
    Map<seconds, std::int64_t> waits;
  };
  StandaloneArena memory(std::uint64_t{4} << 20);
  std::byte* const block = memory.arena().at(memory.arena().allocate(sizeof(ActorHeader) + sizeof(Times)));
  Times& times = *::new (block + sizeof(ActorHeader)) Times{};
  for (const std::int64_t ns : std::initializer_list<std::int64_t>{INT64_MIN, -1, 1'709'208'000'000'000'001, INT64_MAX})
    times.instants[Instant(nanoseconds(ns))] = ns;
  for (const sys_seconds each : {sys_seconds(253'402'300'799s), sys_seconds(253'402'300'800s), sys_seconds::min()})
    times.whole.push_back(each);
  times.waits[90min] = 1;
  memory.commit();
  const auto image = memory.copy_image();
  const StateDescriptor descriptor = describe_state<Times>();
  const StateView view(descriptor, image);

  CHECK(view["instants"].text() ==
        "{1677-09-21T00:12:43.145224192Z: -9223372036854775808, 1969-12-31T23:59:59.999999999Z: -1, "
        "2024-02-29T12:00:00.000000001Z: 1709208000000000001, 2262-04-11T23:47:16.854775807Z: 9223372036854775807}");
  CHECK(view["whole"].text() == "[9999-12-31T23:59:59Z, 253402300800, -9223372036854775808]");
  CHECK(view["thirds"].text() == "0");
  CHECK(view["whole[0]"].json(StateView::Times::as_ticks) == "253402300799");
  CHECK(view["whole[0]"].json() == R"("9999-12-31T23:59:59Z")");
  CHECK(view["instants[2024-02-29T13:00:00.000000001+01:00]"].text() == "1709208000000000001");
  CHECK(view["waits"].text() == "{PT1H30M: 1}");
  CHECK(view["waits[PT90M]"].text() == "1");
  CHECK(error_of(view, "waits[PT0.5S]").contains("is not a valid duration"));
  for (const StateEntry& entry : view["instants"].entries())
    CHECK(view[entry.path("instants")].offset() == entry.value.offset());
  CHECK(view["instants[-1]"].text() == "-1");
  for (const std::string invalid : {"2023-02-29T12:00:00.000000001Z", "2262-04-11T23:47:16.854775808Z", "T"})
    CHECK(error_of(view, "instants[" + invalid + "]").contains("write it like 1970-01-01T00:00:00.000000000Z"));
}

TEST_CASE("a path finds an entry by an actor's string key") {
  struct Contacts {
    Map<Address, Optional<std::int32_t>> calls;
  };
  StandaloneArena memory;
  std::byte* const block = memory.arena().at(memory.arena().allocate(sizeof(ActorHeader) + sizeof(Contacts)));
  Contacts& contacts = *::new (block + sizeof(ActorHeader)) Contacts{};
  contacts.calls[{.type = 1, .string_key = StringKey::of("ann")}] = 3;
  contacts.calls[{.type = 1, .string_key = StringKey::of("b, {c}")}] = 4;
  const StateDescriptor descriptor = describe_state<Contacts>();
  const StateView view(descriptor, memory.arena().image());
  std::string values;
  for (const StateEntry& entry : view["calls"].entries()) values += view[entry.path("calls")].json();
  CHECK(values == "34");
}

TEST_CASE("a state view rejects an image that is smaller than the struct") {
  const auto image = sample_image([](SampleState&) {});
  const std::size_t bytes = StateView(sample_descriptor(), image).offset() + sizeof(SampleState);
  CHECK_NOTHROW(StateView(sample_descriptor(), std::span(image).first(bytes)));
  CHECK_THROWS_AS(StateView(sample_descriptor(), std::span(image).first(bytes - 1)), StateError);
}

TEST_CASE("a state diff lists differing values and ignores placement") {
  const auto left = sample_image([](SampleState& state) { state.add(19); });
  const auto right = sample_image([](SampleState& state) {
    state.list.reserve(500);
    state.add(19);
    state.accounts[19].cents = 20;
    state.rates[3] = 1;
    state.queue.pop_front();
    state.pool.erase({0, 1});
    state.pool.insert(19);
  });
  const StateView a(sample_descriptor(), left);
  const StateView b(sample_descriptor(), right);
  std::string text;
  for (const StateDifference& difference : diff(a, b)) text += difference.text() + ";";
  CHECK(
      text ==
      "accounts[19].cents: 19 != 20;rates[3]: none != 1;queue[0]: 19 != none;pool[0]: 19 != none;pool[0]: none != 19;");
  CHECK(diff(a, b, 2).size() == 2);
  CHECK_THROWS_AS(static_cast<void>(diff(a["list"], b["queue"])), StateError);
}

TEST_CASE("a state view rejects a cycle") {
  auto image = sample_image([](SampleState& state) { state.tree.children.resize(2); });
  const StateView tree = StateView(sample_descriptor(), image)["tree"];
  std::memcpy(&image[tree["children[1]"].offset()], &image[tree.offset()], sizeof(SampleState::Tree));
  CHECK(error_of(tree, "").ends_with("blocks overlap or form a cycle"));
  image.resize(1 << 20);
  CHECK(error_of(StateView(sample_descriptor(), image), "").ends_with("values are nested too deeply or form a cycle"));
}

TEST_CASE("a state view stays within a randomly corrupted image") {
  CHECK(testing::read_corrupt_sample({}) == 0);
  std::mt19937 random(1);
  int failures = 0;
  for (int round = 0; round < 300; ++round) {
    std::uint8_t edits[12];
    for (std::uint8_t& byte : edits) byte = static_cast<std::uint8_t>(random());
    failures += testing::read_corrupt_sample(edits);
  }
  CHECK(failures > 0);
}

TEST_CASE("the hunks of an alignment turn one sequence into the other") {
  std::mt19937_64 random(1);
  for (int round = 0; round < 2000; ++round) {
    const std::uint64_t values = round % 2 == 0 ? 3 : UINT64_MAX;
    std::vector<std::uint64_t> left(random() % 30);
    for (std::uint64_t& value : left) value = random() % values;
    std::vector<std::uint64_t> right;
    std::size_t edits = 0;
    for (const std::uint64_t value : left) {
      const std::uint64_t choice = random() % 12;
      if (choice == 0) right.push_back(random() % values);
      if (choice != 1) right.push_back(value);
      edits += choice < 2 ? 1U : 0U;
    }
    std::vector<std::uint64_t> patched;
    std::size_t next = 0;
    std::size_t reported = 0;
    for (const detail::Hunk& hunk : detail::align_sequences(left, right)) {
      while (next < hunk.left) patched.push_back(left.at(next++));
      for (std::size_t i = 0; i < hunk.added; ++i) patched.push_back(right.at(hunk.right + i));
      next += hunk.removed;
      reported += std::max(hunk.removed, hunk.added);
    }
    while (next < left.size()) patched.push_back(left[next++]);
    REQUIRE(patched == right);
    if (values == UINT64_MAX) REQUIRE(reported <= edits);
  }
}

}  // namespace lockstep::state_view_test
