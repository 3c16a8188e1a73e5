// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/digest.hpp"

#include <doctest/doctest.h>

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <numeric>
#include <random>
#include <set>
#include <span>
#include <string_view>
#include <utility>
#include <vector>

#include "base/digest_bulk.hpp"
#include "base/state_digest.hpp"
#include "base/testing/skip.hpp"

namespace lockstep::digest_test {

TEST_CASE("XXH3 matches the reference values for short inputs") {
  const std::string_view text = "a";
  const auto bytes = std::as_bytes(std::span(text.data(), text.size()));
  CHECK(lockstep::xxh3_64(bytes) == 0xe6c632b61e964e1fULL);
  CHECK(lockstep::xxh3_128(bytes).hex() == "a96faf705af16834e6c632b61e964e1f");
  CHECK(lockstep::xxh3_128({}).hex() == "99aa06d3014798d86001c324468d497f");
}

TEST_CASE("the inline hash of two 64-bit words equals the general XXH3-64 of the same bytes") {
  std::uint64_t word = 1;
  for (int i = 0; i < 1000; ++i) {
    const std::uint64_t words[2] = {word, i % 3 == 0 ? 0 : ~word};
    CHECK(lockstep::xxh3_64_of(words[0], words[1]) == lockstep::xxh3_64(std::as_bytes(std::span(words))));
    word = word * 6364136223846793005ULL + 1442695040888963407ULL;
  }
}

#if defined(__x86_64__)
TEST_CASE("all supported SIMD variants produce the same hash") {
  if (!__builtin_cpu_supports("avx512f")) report_skip("the CPU lacks AVX-512");
  std::vector<std::byte> bytes(9'000);
  for (std::size_t i = 0; i < bytes.size(); ++i) bytes[i] = static_cast<std::byte>(i * 131 >> 3 & 255);
  for (const std::size_t size : {1U, 240U, 241U, 512U, 1'023U, 1'024U, 1'025U, 4'096U, 8'999U}) {
    for (const std::uint64_t seed : {0U, 1U, 77U}) {
      const Digest digest = lockstep::xxh3_128(std::span(bytes).first(size), seed);
      if (__builtin_cpu_supports("avx2")) {
        const lockstep::BulkHash hash = lockstep::bulk_hash_avx2(bytes.data(), size, seed);
        CHECK(Digest{hash.low, hash.high} == digest);
      }
      if (__builtin_cpu_supports("avx512f")) {
        const lockstep::BulkHash hash = lockstep::bulk_hash_avx512(bytes.data(), size, seed);
        CHECK(Digest{hash.low, hash.high} == digest);
      }
    }
  }
}
#endif

TEST_CASE("XXH3 matches the reference values for long inputs") {
  const std::vector<std::byte> zeroes(4'096);
  CHECK(lockstep::xxh3_128(zeroes).hex() == "3ee8dc4f9e7ee49593d76fe148c689ba");
  CHECK(lockstep::xxh3_128(zeroes, 1).hex() == "0d50bb48e79874b4eca1fdafb7b0bd2a");
}

TEST_CASE("hex prints the high half first and is_zero detects the zero digest") {
  CHECK(Digest{0x1, 0x2}.hex() == "00000000000000020000000000000001");
  CHECK(Digest{}.is_zero());
  CHECK_FALSE(Digest{0, 1}.is_zero());
}

TEST_CASE("from_hex parses hex output and rejects malformed text") {
  const Digest digest{0x0123456789abcdefULL, 0xfedcba9876543210ULL};
  CHECK(Digest::from_hex(digest.hex()) == digest);
  for (const char* bad : {"", "00", "0x000000000000000000000000000000", "-0000000000000000000000000000001",
                          "00000000000000020000000000000001 ", "g0000000000000020000000000000001"})
    CHECK_FALSE(Digest::from_hex(bad).has_value());
}

constexpr std::size_t page_words = state_page_bytes / 8;

std::vector<std::uint64_t> random_words(std::uint64_t seed, std::size_t count) {
  std::vector<std::uint64_t> words(count);
  std::ranges::generate(words, std::mt19937_64(seed));
  return words;
}

/// Requires that all images given to add() have different hashes.
class DistinctImages {
 public:
  void add(const std::vector<std::uint64_t>& words) {
    REQUIRE(seen_.insert(image_sum(std::as_bytes(std::span(words)))).second);
  }

 private:
  std::set<HashSum> seen_;
};

TEST_CASE("the hash of an arena follows its definition, at any size") {
  std::mt19937_64 random(1);
  for (const std::size_t bytes : {0U, 1U, 15U, 16U, 17U, 4'095U, 4'096U, 4'097U, 8'192U, 13'000U}) {
    CAPTURE(bytes);
    std::vector<std::uint64_t> words(4 * page_words);
    std::memcpy(words.data(), random_words(random(), words.size()).data(), bytes);
    HashSum expected = 0;
    for (std::size_t i = 0; i < words.size(); i += 2) {
      const std::uint64_t k = nh_keys[i % page_words];
      const std::uint64_t l = nh_keys[i % page_words + 1];
      expected += page_weight(i / page_words) * (HashSum{words[i] + k} * (words[i + 1] + l) - HashSum{k} * l);
    }
    CHECK(arena_digest(std::as_bytes(std::span(words)).first(bytes)) == to_digest(expected));
  }
  CHECK(page_weight(0) == 1);
}

TEST_CASE("no two keys of NH have a ratio of small numbers, which would let small changes cancel") {
  std::uint64_t largest_divisor = 0;
  for (std::size_t i = 0; i < nh_keys.size(); ++i)
    for (std::size_t j = 0; j < i; ++j) largest_divisor = std::max(largest_divisor, std::gcd(nh_keys[i], nh_keys[j]));
  CHECK(largest_divisor < 1U << 24U);
}

TEST_CASE("the sum of a page is the sum of its parts") {
  const std::vector<std::uint64_t> words = random_words(2, page_words);
  const auto page = std::as_bytes(std::span(words));
  for (std::size_t at = 0; at < page.size(); at += 16)
    REQUIRE(to_digest(page_sum(page.first(at)) + page_sum(page.subspan(at), at)) == to_digest(page_sum(page)));
}

TEST_CASE("each single flipped bit gives an arena another hash") {
  for (const std::uint64_t fill : {std::uint64_t{0}, UINT64_MAX}) {
    std::vector<std::uint64_t> words(page_words + 8, fill);
    DistinctImages images;
    images.add(words);
    for (std::size_t bit = 0; bit < 64 * words.size(); ++bit) {
      words[bit / 64] ^= std::uint64_t{1} << bit % 64;
      images.add(words);
      words[bit / 64] = fill;
    }
  }
}

TEST_CASE("swapping two words, units or pages changes the hash of an arena") {
  const std::vector<std::uint64_t> original = random_words(3, 4 * page_words);
  DistinctImages images;
  images.add(original);
  for (const std::size_t size : {std::size_t{1}, std::size_t{2}, page_words}) {
    for (const std::size_t distance : {size, 2 * size, std::max(3 * size, page_words)}) {
      for (std::size_t at = 0; at + distance + size <= original.size(); at += size) {
        std::vector<std::uint64_t> words = original;
        std::swap_ranges(&words[at], &words[at] + size, &words[at + distance]);
        images.add(words);
      }
    }
  }
}

TEST_CASE("equal and opposite changes to two words do not cancel in the hash of an arena") {
  for (const std::uint64_t fill : {std::uint64_t{0}, std::uint64_t{1'000}}) {
    DistinctImages images;
    images.add(std::vector(2 * page_words, fill));
    for (const std::uint64_t amount : {std::uint64_t{1}, std::uint64_t{1} << 32U, std::uint64_t{1} << 63U}) {
      for (const std::size_t distance : {std::size_t{1}, std::size_t{2}, page_words}) {
        for (std::size_t at = 0; at < page_words; ++at) {
          std::vector<std::uint64_t> words(2 * page_words, fill);
          words[at] -= amount;
          words[at + distance] += amount;
          images.add(words);
        }
      }
    }
  }
}

TEST_CASE("a shard's digest depends on the order of its arenas, and on its tables only through their digest") {
  const auto digest_of = [](std::uint64_t tables, std::uint64_t tables_digest, std::uint64_t one, std::uint64_t two) {
    StateDigest state;
    for (const auto& [type, word] : {std::pair{0U, tables}, {7U, one}, {7U, two}}) {
      state.begin_arena(sizeof word);
      state.add_pages(object_bytes(word));
      CHECK(state.end_arena(type) == arena_digest(object_bytes(word)));
    }
    state.end_shard(tables_digest);
    return state.shards()[0];
  };
  CHECK(digest_of(1, 2, 3, 4) == digest_of(9, 2, 3, 4));
  CHECK(digest_of(1, 2, 3, 4) != digest_of(1, 9, 3, 4));
  CHECK(digest_of(1, 2, 3, 4) != digest_of(1, 2, 4, 3));
  CHECK(digest_of(1, 2, 3, 3) != digest_of(1, 2, 4, 4));
}

}  // namespace lockstep::digest_test
