// SPDX-License-Identifier: Apache-2.0
#include "base/state_digest.hpp"

#include <algorithm>
#include <utility>

#include "lockstep/detail/assert.hpp"

namespace lockstep {
namespace {

/// Element i is the sum of NH's products for the first i units of a page of zeros.
constexpr auto sums_of_zeros = [] {
  std::array<HashSum, state_page_bytes / 16 + 1> sums{};
  for (std::size_t i = 1; i < sums.size(); ++i)
    sums[i] = sums[i - 1] + HashSum{nh_keys[2 * i - 2]} * nh_keys[2 * i - 1];
  return sums;
}();

}  // namespace

HashSum page_sum(std::span<const std::byte> bytes, std::size_t offset) {
  const std::uint64_t* const keys = &nh_keys[offset / 8];
  const std::size_t whole = bytes.size() / 16 * 16;
  HashSum sum = sums_of_zeros[offset / 16] - sums_of_zeros[(offset + bytes.size() + 15) / 16];
#pragma GCC unroll 4
  for (std::size_t word = 0; word != whole / 8; word += 2) sum += nh_product(bytes.data() + 8 * word, keys + word);
  if (whole == bytes.size()) return sum;
  std::byte padded[16] = {};
  std::ranges::copy(bytes.subspan(whole), padded);
  return sum + nh_product(padded, keys + whole / 8);
}

HashSum image_sum(std::span<const std::byte> image) {
  HashSum sum = page_sum(image.first(std::min(state_page_bytes, image.size())));
  for (std::size_t at = state_page_bytes; at < image.size(); at += state_page_bytes)
    sum +=
        page_weight(at / state_page_bytes) * page_sum(image.subspan(at, std::min(state_page_bytes, image.size() - at)));
  return sum;
}

Digest state_root(const Digest& genesis, std::span<const Digest> shards) {
  std::vector<Digest> all{genesis};
  all.append_range(shards);
  return xxh3_128(std::as_bytes(std::span(all)));
}

Digest effects_root(std::span<const Digest> shards) {
  return xxh3_128(std::as_bytes(shards));
}

void StateDigest::add_pages(std::span<const std::byte> pages) {
  while (!pages.empty()) {
    const std::uint64_t bytes = std::min<std::uint64_t>(state_page_bytes, left_);
    LOCKSTEP_ASSERT(bytes > 0 && pages.size() >= bytes, "pages must match the size passed to begin_arena()");
    arena_ += page_weight((image_bytes_ - left_) / state_page_bytes) * page_sum(pages.first(bytes));
    left_ -= bytes;
    pages = pages.subspan(bytes);
  }
}

Digest StateDigest::end_arena(std::uint32_t actor_type) {
  LOCKSTEP_ASSERT(left_ == 0, "all pages must be added before end_arena()");
  const Digest digest = to_digest(std::exchange(arena_, 0));
  if (actor_type != 0) shard_ += shard_term(arena_index_++, digest);
  return digest;
}

void StateDigest::end_shard(std::uint64_t tables_digest) {
  shard_.low += tables_digest;
  shards_.push_back(std::exchange(shard_, {}));
  arena_index_ = 0;
}

}  // namespace lockstep
