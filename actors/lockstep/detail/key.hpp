// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Key traits for Map and HashMap. A key is a number, an enum, a Fixed, a String or FixedString (looked up by
/// std::string_view), or an aggregate of these with operator<=>. Unlike std::hash, the hashes are the same in every
/// process and build.
///
/// The keys -0.0 and 0.0 are equal. NaN has no order and equals nothing, so it is not a valid key.
///
/// A client can choose keys whose hash() collides. Use it only where that has a bounded cost, as in one leaf of a Map.
/// A hash table must use keyed_hash().

#include <array>
#include <compare>
#include <concepts>
#include <cstdint>
#include <cstring>
#include <string_view>
#include <type_traits>

#include "lockstep/detail/digest.hpp"
#include "lockstep/detail/probe.hpp"
#include "lockstep/detail/siphash.hpp"
#include "lockstep/detail/text_argument.hpp"
#include "lockstep/fixed_string.hpp"
#include "lockstep/string.hpp"

namespace lockstep::detail {

[[nodiscard]] constexpr std::uint64_t hash_word(std::uint64_t word, std::uint64_t seed) {
  return fold_multiply(word ^ 0x9E3779B97F4A7C15ULL, seed ^ 0xE7037ED1A0B428DBULL);
}

/// Hashes the bytes of any key other than a String.
[[nodiscard, gnu::always_inline]] inline std::uint64_t hash_fixed_key(const void* key, std::size_t bytes) {
  std::uint64_t hash = 0;
  for (std::size_t at = 0; at < bytes; at += 8) {
    std::uint64_t word = 0;
    std::memcpy(&word, static_cast<const std::byte*>(key) + at, bytes - at < 8 ? bytes - at : 8);
    hash = hash_word(word, hash);
  }
  return hash;
}

/// Traps if `key` contains a NaN.
template <class K>
[[gnu::always_inline]] inline void require_no_nan([[maybe_unused]] const K& key) {
  if constexpr (has_floats<K>) {
    for_each_float<K>([&key](auto number, std::size_t offset) {
      std::memcpy(&number, reinterpret_cast<const std::byte*>(&key) + offset, sizeof number);
      require(!__builtin_isnan(number), "a key or an indexed field of a Table is NaN; test it with std::isnan() first");
    });
  }
}

/// Returns an object whose bytes are the same for all equal keys: `key` itself, or a copy with 0.0 for each -0.0.
template <class K>
[[nodiscard, gnu::always_inline]] inline decltype(auto) identity_of(const K& key) {
  if constexpr (has_floats<K>) {
    std::array<std::byte, sizeof(K)> bytes;
    std::memcpy(bytes.data(), &key, sizeof(K));
    for_each_float<K>([&bytes](auto number, std::size_t offset) {
      std::memcpy(&number, &bytes[offset], sizeof number);
      number = number == 0 ? 0 : with_canonical_nan(number);
      std::memcpy(&bytes[offset], &number, sizeof number);
    });
    return bytes;
  } else {
    return key;
  }
}

// A library's value type often has no comparison, or one that returns a vector. Its fields are then compared in order.

template <class K>
[[nodiscard, gnu::always_inline]] inline bool is_less_key(const K& a, const K& b) {
  if constexpr (has_declared_part<K>() && !requires {
                  { a < b } -> std::same_as<bool>;
                }) {
    return compare_fields(a, b) < 0;
  } else {
    return a < b;
  }
}

template <class K>
[[nodiscard, gnu::always_inline]] inline bool is_equal_key(const K& a, const K& b) {
  if constexpr (has_declared_part<K>() && !requires {
                  { a == b } -> std::same_as<bool>;
                }) {
    return compare_fields(a, b) == 0;
  } else {
    return a == b;
  }
}

template <class K>
struct KeyTraits {
  static_assert(check_element<K>());
  static_assert(BytewiseCopyable<K> || !Persistent<K>,
                "lockstep: a key must be a number, an enum, a Fixed, a String, or an aggregate of these");
  /// A key with a `mutable` member is copied, so that its comparisons cannot write to the state.
  using Arg = std::conditional_t<sizeof(K) <= 16 || has_mutable_member<K>(), K, const K&>;
  static constexpr bool is_hashed_as_bytes = !has_floats<K>;

  [[nodiscard]] static Arg view(const K& key) { return key; }
  [[nodiscard]] static K make(Arg key) { return key; }
  [[nodiscard]] static bool less(Arg a, Arg b) {
    require_no_nan(a);
    require_no_nan(b);
    return is_less_key(a, b);
  }
  [[nodiscard]] static bool equal(Arg a, Arg b) { return is_equal_key(a, b); }
  [[nodiscard]] static bool bytes_less(Arg a, Arg b) {
    const auto &left = identity_of(a), &right = identity_of(b);
    return std::memcmp(&left, &right, sizeof(K)) < 0;
  }
  [[nodiscard]] static bool bytes_equal(Arg a, Arg b) {
    const auto &left = identity_of(a), &right = identity_of(b);
    return std::memcmp(&left, &right, sizeof(K)) == 0;
  }
  [[nodiscard]] static std::uint64_t hash(Arg key) {
    const auto& identity = identity_of(key);
    return hash_fixed_key(&identity, sizeof(K));
  }
  [[nodiscard]] static std::uint64_t keyed_hash(const HashSecret& secret, Arg key) {
    const auto& identity = identity_of(key);
    return siphash13(secret, std::as_bytes(std::span(&identity, 1)));
  }
};

template <class Text>
struct TextKeyTraits {
  using Arg = std::string_view;

  [[nodiscard]] static Arg view(const Text& key) { return key.view(); }
  [[nodiscard]] static Text make(Arg key) { return Text(key); }
  [[nodiscard]] static bool less(Arg a, Arg b) { return a < b; }
  [[nodiscard]] static bool equal(Arg a, Arg b) { return a == b; }
  [[nodiscard]] static bool bytes_less(Arg a, Arg b) { return a < b; }
  [[nodiscard]] static bool bytes_equal(Arg a, Arg b) { return a == b; }
  [[nodiscard]] static std::uint64_t hash(Arg key) { return xxh3_64(std::as_bytes(std::span(key.data(), key.size()))); }
  [[nodiscard]] static std::uint64_t keyed_hash(const HashSecret& secret, Arg key) {
    return siphash13(secret, std::as_bytes(std::span(key)));
  }
};

template <>
struct KeyTraits<String> : TextKeyTraits<String> {};
template <std::size_t Capacity>
struct KeyTraits<FixedString<Capacity>> : TextKeyTraits<FixedString<Capacity>> {};

/// A key whose bytes do not identify it, because it has padding or a String. It is hashed field by field.
template <class K>
  requires((std::is_aggregate_v<K> || HasDeclaredFields<K>) && Persistent<K> &&
           (has_padding<K> || !BytewiseCopyable<K>))
struct KeyTraits<K> {
  using Arg = const K&;

  [[nodiscard]] static Arg view(const K& key) { return key; }
  [[nodiscard]] static K make(Arg key) { return clone_of(key); }
  [[nodiscard]] static bool less(Arg a, Arg b) {
    require_no_nan(a);
    require_no_nan(b);
    return is_less_key(a, b);
  }
  [[nodiscard]] static bool equal(Arg a, Arg b) { return is_equal_key(a, b); }
  [[nodiscard]] static bool bytes_less(Arg a, Arg b) {
    int order = 0;
    for_each_part(a, b, [&]<class Traits>(Traits, const auto& left, const auto& right) {
      if (order == 0) order = Traits::bytes_less(left, right) ? -1 : Traits::bytes_less(right, left) ? 1 : 0;
    });
    return order < 0;
  }
  [[nodiscard]] static bool bytes_equal(Arg a, Arg b) { return !bytes_less(a, b) && !bytes_less(b, a); }
  [[nodiscard]] static std::uint64_t hash(Arg key) {
    std::uint64_t hash = 0;
    for_each_part(key, key, [&]<class Traits>(Traits, const auto& part, const auto&) {
      hash = hash_word(Traits::hash(part), hash);
    });
    return hash;
  }
  [[nodiscard]] static std::uint64_t keyed_hash(const HashSecret& secret, Arg key) {
    std::uint64_t words[2] = {};
    for_each_part(key, key, [&]<class Traits>(Traits, const auto& part, const auto&) {
      words[1] = Traits::keyed_hash(secret, part);
      words[0] = siphash13(secret, std::as_bytes(std::span(words)));
    });
    return words[0];
  }

 private:
  /// Calls visit(traits, part of a, part of b) for each field or array element.
  static void for_each_part(Arg a, Arg b, const auto& visit) {
    const auto visit_part = [&]<class Part>(const Part& left, const Part& right) {
      static_assert(!std::is_array_v<Part>, "lockstep: use lockstep::Array instead of a C array in this key");
      visit(KeyTraits<Part>{}, KeyTraits<Part>::view(left), KeyTraits<Part>::view(right));
    };
    if constexpr (Container<K>) {
      for (std::size_t i = 0; i != a.size(); ++i) visit_part(a[i], b[i]);
    } else {
      with_fields(a, [&](const auto&... left) {
        with_fields(b, [&](const auto&... right) { (visit_part(left, right), ...); });
      });
    }
  }
};

template <class K>
using KeyArg = typename KeyTraits<K>::Arg;

/// True if keyed_hash() is the SipHash of the key's own bytes.
template <class K>
concept IsHashedAsBytes = KeyTraits<K>::is_hashed_as_bytes;

template <class K>
inline constexpr bool is_text_key = std::is_same_v<KeyArg<K>, std::string_view>;

/// The type in which a container's public functions take a key.
template <class K>
using KeyParameter = std::conditional_t<is_text_key<K>, TextArgument, KeyArg<K>>;

template <class K>
[[nodiscard, gnu::always_inline]] inline std::weak_ordering order_of_keys(KeyArg<K> a, KeyArg<K> b) {
  if constexpr (is_text_key<K> || std::is_integral_v<K>) {
    return a <=> b;
  } else {  // An application's type may have only operator<.
    if (KeyTraits<K>::less(a, b)) return std::weak_ordering::less;
    return KeyTraits<K>::less(b, a) ? std::weak_ordering::greater : std::weak_ordering::equivalent;
  }
}

}  // namespace lockstep::detail
