// SPDX-License-Identifier: Apache-2.0
#include "base/digest_bulk.hpp"

#define XXH_INLINE_ALL
#define XXH_FORCE_MEMORY_ACCESS 0  // Read with memcpy(). The default of g++ can break strict aliasing.
#include <xxhash.h>

namespace lockstep {

/// This file is compiled once per instruction set, each time with LOCKSTEP_BULK_HASH defined as a different name.
BulkHash LOCKSTEP_BULK_HASH(const void* bytes, std::size_t size, std::uint64_t seed) {
  const XXH128_hash_t hash =
      seed == 0 ? XXH3_128bits(bytes, size) : XXH3_128bits_withSeed(bytes, size, seed);  // Unseeded is faster.
  return {hash.low64, hash.high64};
}

}  // namespace lockstep
