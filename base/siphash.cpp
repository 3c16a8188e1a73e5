// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/siphash.hpp"

namespace lockstep {

namespace {

/// The compiler turns this loop into the vector instructions of the function that calls it.
template <std::size_t key_bytes>
[[gnu::always_inline]] inline void hash_each_key(HashSecret secret, std::span<const std::byte> keys,
                                                 std::uint32_t* __restrict hashes) {
  for (std::size_t i = 0; i != keys.size() / key_bytes; ++i)
    hashes[i] = static_cast<std::uint32_t>(siphash13(secret, {keys.data() + i * key_bytes, key_bytes}));
}

#if defined(__x86_64__)
#if defined(__clang__)
#define LOCKSTEP_NARROW_AVX512 "avx512vl,tune=skylake-avx512"
#else
#define LOCKSTEP_NARROW_AVX512 "avx512vl,prefer-vector-width=256"
#endif

/// AVX-512 has a rotation. Its wider vectors would lower the clock of some CPUs.
template <std::size_t key_bytes>
[[gnu::target(LOCKSTEP_NARROW_AVX512)]] void hash_each_key_avx512(const HashSecret& secret,
                                                                  std::span<const std::byte> keys,
                                                                  std::uint32_t* hashes) {
  hash_each_key<key_bytes>(secret, keys, hashes);
}

template <std::size_t key_bytes>
[[gnu::target("avx2")]] void hash_each_key_avx2(const HashSecret& secret, std::span<const std::byte> keys,
                                                std::uint32_t* hashes) {
  hash_each_key<key_bytes>(secret, keys, hashes);
}
#endif

}  // namespace

template <std::size_t key_bytes>
  requires IsVectorKeySize<key_bytes>
void siphash13_each(const HashSecret& secret, std::span<const std::byte> keys, std::uint32_t* hashes) {
#if defined(__x86_64__)
  if (__builtin_cpu_supports("avx512vl")) return hash_each_key_avx512<key_bytes>(secret, keys, hashes);
  if (__builtin_cpu_supports("avx2")) return hash_each_key_avx2<key_bytes>(secret, keys, hashes);
#endif
  hash_each_key<key_bytes>(secret, keys, hashes);
}

template void siphash13_each<4>(const HashSecret&, std::span<const std::byte>, std::uint32_t*);
template void siphash13_each<8>(const HashSecret&, std::span<const std::byte>, std::uint32_t*);
template void siphash13_each<16>(const HashSecret&, std::span<const std::byte>, std::uint32_t*);

}  // namespace lockstep
