// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Map is an ordered map for actor state, with the interface of std::map and O(log n) operations. Keys are integers,
/// enums, Fixed, String (looked up by std::string_view), or aggregates of these with operator<=>. Values may be any
/// valid state type. Use it only inside a handler. It is move-only; call clone() to copy it.
///
///     lockstep::Map<std::uint64_t, std::int64_t> accounts;
///     auto& from = accounts[7];
///     auto& to = accounts[8];
///     for (auto& [id, balance] : accounts) balance += interest(balance);
///
/// References and iterators stay valid when other keys are inserted or erased. detail/basic_map.hpp declares the
/// functions that Map shares with HashMap.

#include <functional>

#include "lockstep/detail/basic_map.hpp"
#include "lockstep/detail/map_tree.hpp"

namespace lockstep {

namespace detail {
template <class K, class Order>
inline constexpr bool is_descending = is_one_of<Order, std::greater<>, std::greater<K>>;
}

/// An ordered map in the actor's arena, with the interface of std::map. Use it only inside a handler. Its index is a
/// B+tree (Comer, "The Ubiquitous B-Tree", 1979), so a lookup takes O(log n) time. Entries never move.
/// `Order` is std::less<>, or std::greater<> for descending order.
template <class K, class V, class Order = std::less<>>
class Map : public detail::BasicMap<Map<K, V, Order>, K, V, detail::MapTree<K, V, detail::is_descending<K, Order>>> {
  static_assert(
      detail::is_descending<K, Order> || detail::is_one_of<Order, std::less<>, std::less<K>>,
      "lockstep: the order must be std::less<> or std::greater<>; for another order, use a struct as the key");
  using Base = detail::BasicMap<Map, K, V, detail::MapTree<K, V, detail::is_descending<K, Order>>>;
  using Base::index;

 public:
  using typename Base::const_iterator;
  using typename Base::iterator;
  using typename Base::Key;

  Map() = default;
  using Base::Base;

  /// lower_bound() returns the first entry that is not before `key`, and upper_bound() the first that is after it.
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

template <class K, class V, class Order>
struct ContainerTraits<Map<K, V, Order>> {
  static constexpr std::string_view kind = "map/3";
  static constexpr std::uint64_t parameter = detail::is_descending<K, Order> ? 1 : 0;
  using Elements = TypeList<K, V>;
};

}  // namespace lockstep
