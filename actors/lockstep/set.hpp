// SPDX-License-Identifier: Apache-2.0
#pragma once
/// Set and HashSet hold unique keys in actor state, with the interfaces of std::set and std::unordered_set. They have
/// the key types, the costs and the iteration order of Map and HashMap. Use them only inside a handler. They are
/// move-only; call clone() to copy one.
///
///     lockstep::Set<lockstep::String> players;
///     if (!players.insert("alice").second) ...  // She had joined already.

#include <initializer_list>

#include "lockstep/hash_map.hpp"
#include "lockstep/map.hpp"

namespace lockstep {
namespace detail {

/// The value of each entry in the map that implements a set.
struct NoValue {
  friend bool operator==(NoValue, NoValue) = default;
};

template <>
inline constexpr bool has_padding<NoValue> = false;  // Nothing assigns to it.

struct KeyOfEntry {
  static const auto& of(const auto& entry) { return entry.first; }
};

template <class Derived, class Storage>
class BasicSet {
 public:
  using Key = typename Storage::Key;
  using key_type = typename Storage::key_type;
  using value_type = key_type;
  using size_type = std::size_t;
  using const_iterator = EntryPartIterator<typename Storage::const_iterator, KeyOfEntry>;
  using iterator = const_iterator;
  using EntryMap = Storage;

  [[nodiscard]] Derived clone() const {
    Derived copy;
    copy.map_ = map_.clone();
    return copy;
  }
  void swap(BasicSet& other) noexcept { map_.swap(other.map_); }

  [[nodiscard]] std::size_t size() const { return map_.size(); }
  [[nodiscard]] bool empty() const { return map_.empty(); }
  [[nodiscard]] iterator begin() const { return iterator(map_.begin()); }
  [[nodiscard]] iterator end() const { return iterator(map_.end()); }
  [[nodiscard]] iterator find(Key key) const { return iterator(map_.find(key)); }
  [[nodiscard]] bool contains(Key key) const { return map_.contains(key); }
  [[nodiscard]] std::size_t count(Key key) const { return map_.count(key); }

  std::pair<iterator, bool> insert(Key key) {
    const auto [entry, is_new] = map_.try_emplace(key);
    return {iterator(entry), is_new};
  }
  std::size_t erase(Key key) { return map_.erase(key); }
  iterator erase(iterator key) { return iterator(map_.erase(key.base())); }
  iterator erase(iterator first, iterator last) { return iterator(map_.erase(first.base(), last.base())); }
  /// Removes the keys for which `predicate(key)` is true. Returns the number removed.
  template <class Predicate>
  std::size_t erase_if(Predicate&& predicate) {
    return map_.erase_if([&](const key_type& key, NoValue) { return predicate(key); });
  }
  void clear() noexcept { map_.clear(); }

  /// Calls `visit(key)` for at most `limit` keys after `cursor`. Returns true and resets the cursor if no keys remain.
  template <class Visit>
  bool sweep(Cursor<key_type>& cursor, std::size_t limit, Visit&& visit) {
    return map_.sweep(cursor, limit, [&](const key_type& key, NoValue) { visit(key); });
  }

  friend bool operator==(const Derived& a, const Derived& b) { return a.map_ == b.map_; }

 protected:
  Storage map_;
};

}  // namespace detail

/// An ordered set with the interface of std::set, and the key types and costs of Map. Use it only inside a handler.
/// `Order` is std::less<> or std::greater<>.
template <class K, class Order = std::less<>>
class Set : public detail::BasicSet<Set<K, Order>, Map<K, detail::NoValue, Order>> {
  using Base = detail::BasicSet<Set, Map<K, detail::NoValue, Order>>;

 public:
  using typename Base::iterator;
  using typename Base::Key;

  Set() = default;
  Set(std::initializer_list<std::remove_cvref_t<detail::KeyParameter<K>>> keys) {
    for (const auto& key : keys) this->insert(key);
  }

  [[nodiscard]] iterator lower_bound(Key key) const { return iterator(this->map_.lower_bound(key)); }
  [[nodiscard]] iterator upper_bound(Key key) const { return iterator(this->map_.upper_bound(key)); }
  [[nodiscard]] auto rbegin() const { return std::reverse_iterator(this->end()); }
  [[nodiscard]] auto rend() const { return std::reverse_iterator(this->begin()); }
};

/// An unordered set with the key types, costs and iteration order of HashMap. Use it only inside a handler.
template <class K>
class HashSet : public detail::BasicSet<HashSet<K>, HashMap<K, detail::NoValue>> {
 public:
  HashSet() = default;
  HashSet(std::initializer_list<std::remove_cvref_t<detail::KeyParameter<K>>> keys) {
    for (const auto& key : keys) this->insert(key);
  }
};

template <class K, class Order>
struct ContainerTraits<Set<K, Order>> : ContainerTraits<Map<K, detail::NoValue, Order>> {};

template <class K>
struct ContainerTraits<HashSet<K>> : ContainerTraits<HashMap<K, detail::NoValue>> {};

}  // namespace lockstep
