// SPDX-License-Identifier: Apache-2.0
#pragma once

/// AVX2 and AVX-512 builds of XXH3-128, up to twice as fast on long inputs. digest.cpp selects one at run time.
///
/// digest_bulk.cpp is compiled once per instruction set. It must not share inline functions with other sources, because
/// the linker could keep a copy that uses unsupported instructions.

#include <cstddef>
#include <cstdint>

namespace lockstep {

struct BulkHash {
  std::uint64_t low;
  std::uint64_t high;
};
using BulkHashFunction = BulkHash (*)(const void* bytes, std::size_t size, std::uint64_t seed);

#if defined(__x86_64__)
BulkHash bulk_hash_avx2(const void* bytes, std::size_t size, std::uint64_t seed);
BulkHash bulk_hash_avx512(const void* bytes, std::size_t size, std::uint64_t seed);
#endif

}  // namespace lockstep
