// SPDX-License-Identifier: Apache-2.0
// Checks each hash that nodes compare with the differences that real faults produce. Linear hashes fail on these, long
// before they fail on random ones. LOCKSTEP_DIFFERENCES sets the number of differences for each hash.
#include <doctest/doctest.h>

#include <array>
#include <cstdlib>
#include <cstring>
#include <span>

#include "journal/format/batch.hpp"
#include "runtime/executor/shard.hpp"

namespace lockstep::hash_differences_test {

using Word = std::uint64_t;
using Words = std::array<Word, 8>;

/// SplitMix64, which is many times faster than std::mt19937_64.
class Random {
 public:
  Word operator()() {
    Word value = state_ += 0x9E3779B97F4A7C15U;
    value = (value ^ value >> 30U) * 0xBF58476D1CE4E5B9U;
    value = (value ^ value >> 27U) * 0x94D049BB133111EBU;
    return value ^ value >> 31U;
  }

 private:
  Word state_ = 1;
};

Word typical_word(Random& random) {
  const Word value = random();
  const Word choices[] = {0,     0, value >> 58U, value >> 40U, -(value >> 54U), (value >> 56U) * 0x0101010101010101U,
                          value, 1};
  return choices[value % std::size(choices)];
}

void change(Words& words, Random& random) {
  const Word choice = random();
  Word& first = words[choice % words.size()];
  Word& second = words[choice / 8 % words.size()];
  const Word byte = choice >> 56U;
  const Word bit = Word{1} << (choice / 64 % 64);
  switch (choice / 4096 % 10) {
    case 0:
      first = byte * 0x0101010101010101U;
      return;
    case 1:
      first ^= byte * 0x0101010101010101U;
      return;
    case 2:
      first ^= bit;
      return;
    case 3:  // The same bit of two words.
      first ^= bit;
      second ^= bit;
      return;
    case 4:
      return std::swap(first, second);
    case 5:  // Two units, replies, pages or arenas.
      std::swap_ranges(words.begin(), words.begin() + 4, words.begin() + 4);
      return;
    case 6:
      first = 0;
      return;
    case 7:
      first = -first;
      return;
    case 8:  // The sign bits of doubles.
      for (std::size_t i = 0; i < words.size(); ++i) words[i] ^= byte >> i << 63U;
      return;
    default:  // An amount moves.
      first += byte;
      second -= byte;
  }
}

/// Returns the number of differences that `hash` misses.
std::uint64_t count_misses(const auto& hash) {
  const char* const wanted = std::getenv("LOCKSTEP_DIFFERENCES");
  Random random;
  std::uint64_t misses = 0;
  for (std::uint64_t left = wanted != nullptr ? std::strtoull(wanted, nullptr, 10) : 200'000; left != 0;) {
    Words original;
    for (Word& word : original) word = typical_word(random);
    const auto expected = hash(original);
    for (int i = 0; i < 16 && left != 0; ++i) {
      Words changed = original;
      change(changed, random);
      if (changed == original) continue;
      misses += hash(changed) == expected ? 1U : 0U;
      --left;
    }
  }
  return misses;
}

Word hash_of_reply(std::span<const Word> body, Word request) {
  struct {
    EffectHeader header;
    Words words = {};
  } reply{{.length = static_cast<std::uint32_t>(body.size_bytes()), .message_type = 7}};
  std::ranges::copy(body, reply.words.begin());
  return effect_hash(reply.header, Requester::of_session(5), request);
}

std::span<const Word> half(const Words& words, std::size_t which) {
  return std::span(words).subspan(4 * which, 4);
}

/// Returns the hash of an arena whose pages 0 and 3 each begin with one half of `words`.
Digest hash_of_two_pages(const Words& words) {
  return to_digest(page_sum(std::as_bytes(half(words, 0))) + page_weight(3) * page_sum(std::as_bytes(half(words, 1))));
}

TEST_CASE("the hash of a reply misses no structured difference") {
  CHECK(count_misses([](const Words& words) { return hash_of_reply(words, 9); }) == 0);
}

TEST_CASE("the hash of a message misses no structured difference of its target or its cause") {
  const auto hash = [](const Words& words) {
    struct {
      EffectHeader header;
      Word body[4];
    } message{{.length = 32, .kind = EffectKind::send, .target_key = words[0]},
              {words[4], words[5], words[6], words[7]}};
    message.header.answer = std::bit_cast<ExpectedAnswer>(words[1]);
    return effect_hash(message.header, std::bit_cast<Requester>(words[2]), words[3]);
  };
  CHECK(count_misses(hash) == 0);
}

TEST_CASE("the output hash of a shard misses no structured difference of its replies") {
  Shard shard(0, Genesis{});
  const auto hash = [&](const Words& words) {
    shard.effects = {};
    for (const std::size_t which : {0U, 1U}) shard.add_effect(hash_of_reply(half(words, which), 9));
    return shard.effects;
  };
  CHECK(count_misses(hash) == 0);
}

TEST_CASE("the sum of the stored replies misses no structured difference") {
  const auto hash = [](const Words& words) {
    return hash_of_reply(half(words, 0), 9) + hash_of_reply(half(words, 1), 10);
  };
  CHECK(count_misses(hash) == 0);
}

TEST_CASE("the hash of an arena misses no structured difference, even after it is reduced") {
  CHECK(count_misses([](const Words& words) { return reduce(arena_digest(std::as_bytes(std::span(words)))); }) == 0);
  CHECK(count_misses([](const Words& words) { return reduce(hash_of_two_pages(words)); }) == 0);
}

TEST_CASE("the state hash of a shard misses no structured difference of its arenas") {
  const auto hash = [](const Words& words) {
    Digest sum;
    for (const std::size_t which : {0U, 1U}) sum += shard_term(which, arena_digest(std::as_bytes(half(words, which))));
    return sum;
  };
  CHECK(count_misses(hash) == 0);
}

TEST_CASE("the roots and the digest of a batch miss no structured difference") {
  const auto shards = [](const Words& words) { return std::bit_cast<std::array<Digest, 4>>(words); };
  CHECK(count_misses([&](const Words& words) { return state_root({}, shards(words)); }) == 0);
  CHECK(count_misses([&](const Words& words) { return effects_root(shards(words)); }) == 0);
  CHECK(count_misses([](const Words& words) { return hash_payload(std::as_bytes(std::span(words))); }) == 0);
}

}  // namespace lockstep::hash_differences_test
