// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A Probe is a search in a container that only loads memory into the cache. It advances by one dependent load at a
/// time, so that the loads of many probes overlap: group prefetching (Chen et al., "Improving Hash Join Performance
/// through Prefetching", ICDE 2004). The container must not change while a probe is in progress.

#include <cstddef>
#include <cstdint>
#include <cstring>
#include <iterator>
#include <type_traits>
#include <utility>

#include "lockstep/detail/persistent.hpp"
#include "lockstep/detail/prefetch_line.hpp"
#include "lockstep/string.hpp"

namespace lockstep::detail {

/// The number of probes that lockstep::prefetched() runs together.
inline constexpr std::size_t probe_group_size = 64;

struct Probe {
  static constexpr std::size_t max_key_bytes = 32;

  /// Reads `at`, which the previous step has prefetched, and prefetches the next object. Null once the probe has ended.
  void (*advance)(Probe&);
  const std::byte* arena;
  const void* at;
  std::uint32_t hash;
  alignas(16) std::byte key_bytes[max_key_bytes];

  template <class Key>
  void set_key(const Key& value) {
    static_assert(BytewiseCopyable<Key> && sizeof(Key) <= max_key_bytes,
                  "lockstep: Prefetch needs a String key, or a key of at most 32 bytes that contains no String");
    std::memcpy(key_bytes, &value, sizeof value);
  }
  template <class Key>
  [[nodiscard]] const Key& key() const {
    return *reinterpret_cast<const Key*>(key_bytes);
  }
};

/// Compares two keys field by field, as a defaulted operator<=> does. It calls no operator of the application, because
/// that could fail on a key that no handler has validated. A key with another order is only prefetched in vain.
template <class T>
[[nodiscard]] int compare_fields(const T& a, const T& b) {
  if constexpr (std::is_enum_v<T>) {
    return compare_fields(std::to_underlying(a), std::to_underlying(b));
  } else if constexpr (Container<T> && requires { a.view(); }) {
    return a.view().compare(b.view());
  } else if constexpr (Container<T> && requires { std::size(a); }) {
    int order = 0;
    for (std::size_t i = 0; i < std::size(a) && order == 0; ++i) order = compare_fields(a[i], b[i]);
    return order;
  } else if constexpr (std::is_aggregate_v<T> || HasDeclaredFields<T>) {
    int order = 0;
    with_fields(a, [&](const auto&... left) {
      with_fields(b, [&](const auto&... right) { ((order = order != 0 ? order : compare_fields(left, right)), ...); });
    });
    return order;
  } else if constexpr (requires { a.has_value(); }) {
    return a.has_value() && b.has_value() ? compare_fields(*a, *b) : int{a.has_value()} - int{b.has_value()};
  } else {
    return a < b ? -1 : a == b ? 0 : 1;
  }
}

/// Prefetches the cache lines of `bytes` at `at`, but at most 512 bytes.
[[gnu::always_inline]] inline void prefetch_bytes(const void* at, std::size_t bytes) {
  const auto* const first = static_cast<const std::byte*>(at);
  bytes = bytes < 512 ? bytes : 512;
#pragma GCC unroll 8
  for (std::size_t offset = 0; offset < bytes; offset += 64) prefetch_line(first + offset);
  if (bytes > 16) prefetch_line(first + bytes - 1);
}

/// Prefetches the text of `value` if it is a String, or that of its fields if it is a struct.
template <class T>
void prefetch_strings(const T& value) {
  if constexpr (std::is_same_v<T, String>) {
    prefetch_bytes(value.view().data(), value.size());
  } else if constexpr (std::is_aggregate_v<T> && std::is_class_v<T> && !Container<T> &&
                       !std::is_trivially_copyable_v<T>) {
    with_fields(value, [](const auto&... fields) { (prefetch_strings(fields), ...); });
  }
}

}  // namespace lockstep::detail
