// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/siphash.hpp"

#include <doctest/doctest.h>

#include <utility>
#include <vector>

namespace lockstep::siphash_test {

// The message of length N is the bytes 0 to N - 1. `openssl mac SIPHASH` with c-rounds:1 and d-rounds:3 gives the
// values.
TEST_CASE("SipHash-1-3 matches the reference vectors") {
  const std::pair<std::size_t, std::uint64_t> vectors[] = {
      {0, 0xABAC0158050FC4DC},  {1, 0xC9F49BF37D57CA93},  {2, 0x82CB9B024DC7D44D}, {3, 0x8BF80AB8E7DDF7FB},
      {4, 0xCF75576088D38328},  {7, 0xD3927D989BB11140},  {8, 0x369095118D299A8E}, {9, 0x25A48EB36C063DE4},
      {15, 0xD320D86D2A519956}, {16, 0xCC4FDD1A7D908B66}, {63, 0x9D199062B7BBB3A8}};
  for (const auto& [size, expected] : vectors) {
    std::vector<std::byte> message(size);
    for (std::size_t i = 0; i < size; ++i) message[i] = static_cast<std::byte>(i);
    CHECK(siphash13(test_hash_secret, message) == expected);
  }
}

template <std::size_t key_bytes>
void check_each_key() {
  constexpr std::uint32_t untouched = 7;
  for (std::size_t count = 0; count <= 40; ++count) {
    std::vector<std::byte> keys(count * key_bytes);
    for (std::size_t i = 0; i < keys.size(); ++i) keys[i] = static_cast<std::byte>(i * 37 + count);
    std::vector<std::uint32_t> hashes(count + 1, untouched);

    siphash13_each<key_bytes>(test_hash_secret, keys, hashes.data());
    for (std::size_t i = 0; i < count; ++i) {
      const std::uint64_t expected = siphash13(test_hash_secret, std::span(keys).subspan(i * key_bytes, key_bytes));
      CHECK(hashes[i] == static_cast<std::uint32_t>(expected));
    }
    CHECK(hashes.back() == untouched);
  }
}

TEST_CASE("keys that are hashed together get the hashes that they get alone") {
  check_each_key<4>();
  check_each_key<8>();
  check_each_key<16>();
}

}  // namespace lockstep::siphash_test
