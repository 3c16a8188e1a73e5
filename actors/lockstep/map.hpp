// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Map is an ordered map for actor state, with the interface of std::map and O(log n) operations. Keys are integers,
/// enums, Fixed, small aggregates with operator<=>, or String (looked up by std::string_view). Values may be any valid
/// state type. Use it only inside a handler. It is move-only; call clone() to copy it.
///
///     lockstep::Map<std::uint64_t, std::int64_t> accounts;
///     auto& from = accounts[7];
///     auto& to = accounts[8];
///     for (auto& [id, balance] : accounts) balance += interest(balance);
///
/// References and iterators stay valid when other keys are inserted or erased. detail/basic_map.hpp declares the
/// functions that Map shares with HashMap.

#include "lockstep/detail/basic_map.hpp"
#include "lockstep/detail/map_tree.hpp"

namespace lockstep {

template <class K, class V>
class Map : public detail::BasicMap<Map<K, V>, K, V, detail::MapTree<K, V>> {
  using Base = detail::BasicMap<Map, K, V, detail::MapTree<K, V>>;
  using Base::index;

 public:
  using typename Base::const_iterator;
  using typename Base::iterator;
  using typename Base::Key;

  Map() = default;

  /// lower_bound() returns the first entry with a key >= `key`, and upper_bound() the first with a key > `key`.
  [[nodiscard]] iterator lower_bound(Key key) { return {index(), index().lower_bound(key)}; }
  [[nodiscard]] const_iterator lower_bound(Key key) const { return {index(), index().lower_bound(key)}; }
  [[nodiscard]] iterator upper_bound(Key key) { return {index(), index().upper_bound(key)}; }
  [[nodiscard]] const_iterator upper_bound(Key key) const { return {index(), index().upper_bound(key)}; }
  [[nodiscard]] auto equal_range(Key key) { return std::pair(lower_bound(key), upper_bound(key)); }
  [[nodiscard]] auto equal_range(Key key) const { return std::pair(lower_bound(key), upper_bound(key)); }

  [[nodiscard]] auto rbegin() { return std::reverse_iterator(this->end()); }
  [[nodiscard]] auto rend() { return std::reverse_iterator(this->begin()); }
  [[nodiscard]] auto rbegin() const { return std::reverse_iterator(this->end()); }
  [[nodiscard]] auto rend() const { return std::reverse_iterator(this->begin()); }
};
static_assert(sizeof(Map<std::uint64_t, std::uint64_t>) == 16);

template <class K, class V>
struct ContainerTraits<Map<K, V>> {
  static constexpr std::string_view kind = "map/3";
  static constexpr std::uint64_t parameter = 0;
  using Elements = TypeList<K, V>;
};

}  // namespace lockstep
