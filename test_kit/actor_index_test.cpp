// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>

#include <algorithm>
#include <map>
#include <random>
#include <ranges>
#include <string>
#include <tuple>
#include <vector>

#include "base/temporary_directory.hpp"
#include "lockstep/test_kit.hpp"
#include "test_messages_generated.h"

namespace lockstep::actor_index_test {

using namespace testing;
using KeyNames = std::vector<std::string>;

enum Change : std::uint32_t { assign, append, reuse_block, refuse, stop, change_count };
enum Lookup : std::uint8_t { equal, between, by_code, by_both, page, lookup_count };

/// The keys of the actors are prefixes of each other.
std::string key_for(std::uint64_t number) {
  return std::string(1 + number % 10 * 7, number % 20 < 10 ? 'k' : 'j');
}

struct Person {
  static constexpr auto name = "person";
  static constexpr bool queries_initial_state = true;
  using Keys = StringKeys<>;
  using Accepts = lockstep::Accepts<Do, Order>;

  String text;
  String other;
  FixedString<2> code;  // The start of the text.
  std::int64_t length = 0;
  using Indexes =
      lockstep::Indexes<Index<"text", &Person::text>, Index<"code", descending<&Person::code>, &Person::length>>;

  /// Unless `a` is 0, makes the same change to the actor with that number.
  void on(const Do& m, Transaction& tx) {
    const std::string_view given = m.text()->string_view();
    if (m.op() == reuse_block) {
      text.clear();
      other = String(std::string(static_cast<std::size_t>(length), '?'));
    }
    m.op() == append ? text.append(given) : text.assign(given);
    code = text.view().substr(0, 2);
    length = std::ssize(text);
    if (m.a() != 0 && !tx.invoke<Do>(ref<Person>(key_for(m.a())), m.op(), 0U, 0U, given)) return;
    if (m.op() == refuse) tx.refuse<Rejected>(0U, 0);
    if (m.op() == stop) tx.stop();
  }

  void on(const Order& m, GlobalQuery& q) const {
    const std::string_view low = m.names()->Get(0)->string_view();
    const std::string_view high = m.names()->Get(1)->string_view();
    const auto reply = [&](const auto& keys) { q.reply<Order>({.names = keys}); };
    const auto texts = q.by<Person, "text">();
    const auto codes = q.by<Person, "code">();
    if (m.small() == equal) reply(texts.equal_range(std::string(low)));
    if (m.small() == between) reply(texts.from(low).through(high));
    if (m.small() == by_code) reply(codes.from(high).through(low));
    if (m.small() == by_both) reply(codes.through(low).through(low, 15).equal_range(low));
    if (m.small() == page) reply(texts.from_actor(key_for(m.id()), low));
  }
};

using Texts = std::map<std::string, std::string>;  // By the key of the actor.

std::string random_text(std::mt19937_64& random) {
  std::string text;
  for (std::uint64_t length = random() % 4; length != 0; --length) text += "\0a\xff"[random() % 3];
  constexpr std::size_t tails[] = {0, 0, 0, 0, 11, 14, 14, 200, 5000};
  return text.append(tails[random() % std::size(tails)], 'x');
}

KeyNames expected_keys(const Texts& texts, std::uint8_t lookup, const KeyNames& bounds, const std::string& first_key) {
  const std::string& low = bounds[0];
  const std::string& high = bounds[1];
  KeyNames keys;
  for (const auto& [key, text] : texts) {
    const std::string code = text.substr(0, 2);
    const bool matches[lookup_count] = {text == low, low <= text && text <= high, low <= code && code <= high,
                                        code == low && text.size() <= 15,
                                        std::tie(text, key) >= std::tie(low, first_key)};
    if (matches[lookup]) keys.push_back(key);
  }
  std::ranges::sort(keys, [&](const std::string& a, const std::string& b) {
    const std::string& left = texts.at(a);
    const std::string& right = texts.at(b);
    if (lookup != by_code && lookup != by_both) return std::tie(left, a) < std::tie(right, b);
    return std::tuple(right.substr(0, 2), left.size(), a) < std::tuple(left.substr(0, 2), right.size(), b);
  });
  return keys;
}

void check_lookups(TestKit<Person>& kit, const Texts& texts, std::mt19937_64& random) {
  for (std::uint8_t lookup = 0; lookup != lookup_count; ++lookup) {
    const std::uint64_t number = random();
    KeyNames bounds{random_text(random), random_text(random)};
    if (random() % 2 == 0 && texts.contains(key_for(number))) bounds[0] = texts.at(key_for(number));
    kit.query<Order>(ref<Person>("reader"), {.id = number, .names = bounds, .small = lookup});
    KeyNames found;
    kit.expect<Order>([&](const Order& m) {
      for (const auto* const key : *m.names()) found.push_back(key->str());
    });
    CAPTURE(+lookup);
    REQUIRE(found == expected_keys(texts, lookup, bounds, key_for(number)));
  }
}

TEST_CASE("indexes of strings match a model through transactions, refusals, stops and a restart") {
  std::mt19937_64 random(1);
  TestKit<Person> kit;
  Texts texts;
  for (int step = 0; step < 400; ++step) {
    CAPTURE(step);
    const auto change = static_cast<std::uint32_t>(random() % change_count);
    const std::uint64_t first = 1 + random() % 20;
    const std::uint64_t second = random() % 2 == 0 ? 0 : first + 1 + random() % 19;
    const std::string text = random_text(random);
    kit.send<Do>(ref<Person>(key_for(first)), change, second, 0U, text);
    if (change == refuse) {
      kit.expect_refusal<Rejected>();
    } else {
      kit.expect_no_reply();
    }
    for (const std::uint64_t number : {first, second}) {
      if (number == 0 || change == refuse) continue;
      std::string& stored = texts[key_for(number)];
      stored = change == append ? stored + text : text;
      if (change == stop) texts.erase(key_for(number));
    }
    check_lookups(kit, texts, random);
  }
  const auto directory = TemporaryDirectory::create("lockstep-test");
  TestKit<Person> restarted({.snapshot = kit.save_snapshot(directory->path())});
  for (int round = 0; round < 20; ++round) check_lookups(restarted, texts, random);
}

}  // namespace lockstep::actor_index_test
