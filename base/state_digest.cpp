// SPDX-License-Identifier: Apache-2.0
#include "base/state_digest.hpp"

#include <algorithm>
#include <bit>
#include <utility>

#include "lockstep/detail/assert.hpp"

namespace lockstep {
namespace {

__extension__ using LineSum = unsigned __int128;
using LineWord [[gnu::may_alias, gnu::aligned(1)]] = std::uint64_t;

/// Compresses a 64-byte line to 128 bits with the NH hash function (see state_digest.hpp). NH's key constants are the
/// initial hash values of SHA-512.
constexpr LineSum compress_line(const LineWord* words) {
  return LineSum{words[0] + 0x6A09E667F3BCC908U} * (words[1] + 0xBB67AE8584CAA73BU) +
         LineSum{words[2] + 0x3C6EF372FE94F82BU} * (words[3] + 0xA54FF53A5F1D36F1U) +
         LineSum{words[4] + 0x510E527FADE682D1U} * (words[5] + 0x9B05688C2B3E6C1FU) +
         LineSum{words[6] + 0x1F83D9ABFB41BD6BU} * (words[7] + 0x5BE0CD19137E2179U);
}

constexpr LineWord zero_line[8] = {};
constexpr LineSum compressed_zero_line = compress_line(zero_line);

Digest hash_padded_page(std::span<const std::byte> page, std::uint64_t offset) {
  if (page.size() == state_page_bytes) return hash_lines(page.data(), offset, UINT64_MAX);
  std::byte padded[state_page_bytes] = {};
  std::ranges::copy(page, padded);
  return hash_lines(padded, offset, UINT64_MAX);
}

}  // namespace

[[gnu::flatten]] Digest hash_lines(const std::byte* page, std::uint64_t offset, std::uint64_t lines) {
  Digest sum;
  for (; lines != 0; lines &= lines - 1) {
    const std::size_t at = static_cast<std::size_t>(std::countr_zero(lines)) * state_line_bytes;
    const LineSum compressed = compress_line(reinterpret_cast<const LineWord*>(page + at));
    if (compressed == compressed_zero_line) continue;
    const auto low = static_cast<std::uint64_t>(compressed) + (offset + at) * 0x9E3779B97F4A7C15U;
    const auto high = static_cast<std::uint64_t>(compressed >> 64U);
    sum += {xxh3_64_of(low, high), xxh3_64_of(high, low)};
  }
  return sum;
}

Digest state_root(const Digest& genesis, std::span<const Digest> shards) {
  std::vector<Digest> all{genesis};
  all.insert(all.end(), shards.begin(), shards.end());
  return xxh3_128(std::as_bytes(std::span(all)));
}

Digest effects_root(std::span<const Digest> shards) {
  return xxh3_128(std::as_bytes(shards));
}

Digest arena_digest(std::span<const std::byte> image) {
  StateDigest state;
  state.begin_arena(image.size());
  state.add_pages(image);
  return state.end_arena();
}

void StateDigest::add_pages(std::span<const std::byte> pages) {
  while (!pages.empty()) {
    LOCKSTEP_ASSERT(left_ > 0 && pages.size() >= std::min<std::uint64_t>(state_page_bytes, left_),
                    "pages must match the size passed to begin_arena()");
    const std::uint64_t bytes = std::min<std::uint64_t>(state_page_bytes, left_);
    const auto page = pages.first(bytes);
    arena_ += image_bytes_ <= state_page_bytes ? xxh3_128(page) : hash_padded_page(page, image_bytes_ - left_);
    left_ -= bytes;
    pages = pages.subspan(bytes);
  }
}

Digest StateDigest::end_arena() {
  LOCKSTEP_ASSERT(left_ == 0, "all pages must be added before end_arena()");
  shard_ += shard_term(arena_index_++, arena_);
  return std::exchange(arena_, {});
}

void StateDigest::end_shard() {
  shards_.push_back(std::exchange(shard_, {}));
  arena_index_ = 0;
}

}  // namespace lockstep
