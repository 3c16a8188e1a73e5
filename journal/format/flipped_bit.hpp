// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Repairs a small header that has a flipped bit, by flipping each bit in turn until the header matches its 128-bit
/// checksum. The caller should first restore fields whose values are known, such as the magic number. All functions are
/// pure.

#include <bit>
#include <cstddef>
#include <cstring>
#include <optional>

#include "lockstep/detail/digest.hpp"

namespace lockstep {

/// Returns true if `found` differs from the expected checksum `right` in at most 8 bits. The caller can then assume
/// that only the stored checksum is corrupt, not the data. An unrelated checksum passes this test with a probability
/// below 1e-25.
[[nodiscard]] inline bool is_corrupt_checksum(const Digest& found, const Digest& right) {
  constexpr int corrupt_bits = 8;
  return std::popcount(found.low ^ right.low) + std::popcount(found.high ^ right.high) <= corrupt_bits;
}

/// Tries to repair a single-bit error in bytes [from, to) of `header`. Flips each bit in turn, and returns the first
/// result that `is_valid` accepts.
template <class Header, class Predicate>
[[nodiscard]] std::optional<Header> without_flipped_bit(const Header& header, std::size_t from, std::size_t to,
                                                        Predicate&& is_valid) {
  for (std::size_t bit = from * 8; bit < to * 8; ++bit) {
    std::byte bytes[sizeof header];
    std::memcpy(bytes, &header, sizeof header);
    bytes[bit / 8] ^= static_cast<std::byte>(1 << bit % 8);
    Header corrected;
    std::memcpy(&corrected, bytes, sizeof corrected);
    if (is_valid(corrected)) return corrected;
  }
  return std::nullopt;
}

}  // namespace lockstep
