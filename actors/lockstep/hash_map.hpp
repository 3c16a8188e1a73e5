// SPDX-License-Identifier: Apache-2.0
#pragma once

/// HashMap is an unordered map for actor state, with the same key and value types as Map. Operations take O(1) time on
/// average, and the table grows without a rehashing pause. Use it only inside a handler. It is move-only; call clone()
/// to copy it.
///
///     lockstep::HashMap<lockstep::String, lockstep::Vector<std::uint64_t>> sessions;
///     sessions["alice"].push_back(7);
///
/// References and iterators stay valid when other keys are inserted or erased. The iteration order depends only on the
/// set of keys and on the journal's hash secret, which keeps clients from choosing keys that collide.
/// detail/basic_map.hpp declares the functions.

#include "lockstep/detail/basic_map.hpp"
#include "lockstep/detail/hash_table.hpp"

namespace lockstep {

/// An unordered map in the actor's arena, with O(1) lookups on average. Use it only inside a handler. Entries never
/// move, and the iteration order is the same on every replica.
template <class K, class V>
class HashMap : public detail::BasicMap<HashMap<K, V>, K, V, detail::HashTable<K, V>> {
  using Base = detail::BasicMap<HashMap, K, V, detail::HashTable<K, V>>;

 public:
  HashMap() = default;
  using Base::Base;

  /// Does nothing, because the table never rehashes. Exists for code written for std::unordered_map.
  void reserve(std::size_t) {}
};
static_assert(sizeof(HashMap<std::uint64_t, std::uint64_t>) == 16);

template <class K, class V>
struct ContainerTraits<HashMap<K, V>> {
  static constexpr std::string_view kind = "hash_map/3";
  static constexpr std::uint64_t parameter = 0;
  using Elements = TypeList<K, V>;
};

}  // namespace lockstep
