// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The functions that Map and HashMap share. A function with a std::map name behaves as in std::map, except that a
/// violated precondition is a misuse trap. BasicMap owns the entries, and `Index` (MapTree or HashTable) locates them.

#include <initializer_list>
#include <iterator>
#include <span>

#include "lockstep/cursor.hpp"
#include "lockstep/detail/compile_error.hpp"
#include "lockstep/detail/elements.hpp"
#include "lockstep/detail/key.hpp"
#include "lockstep/detail/probe.hpp"

namespace lockstep::detail {

/// The iterator of Map and HashMap. It is valid until its entry is erased or its map is moved. Dereferencing a mutable
/// iterator saves the value for undo.
template <class Index, bool IsConst>
class MapIterator {
  using Position = typename Index::Position;

 public:
  using iterator_category =
      std::conditional_t<Index::is_ordered, std::bidirectional_iterator_tag, std::forward_iterator_tag>;
  using value_type = typename Index::Entry;
  using difference_type = std::ptrdiff_t;
  using reference = std::conditional_t<IsConst, const value_type&, value_type&>;
  using pointer = std::add_pointer_t<reference>;

  MapIterator() = default;
  MapIterator(const Index& owner, Position at) : index_(&owner), at_(at) {}
  template <bool OtherIsConst>
    requires(IsConst && !OtherIsConst)
  MapIterator(const MapIterator<Index, OtherIsConst>& other) : index_(other.index_), at_(other.at_) {}

  [[nodiscard]] bool belongs_to(const Index& owner) const { return &owner == index_; }
  /// Returns the position. Traps unless this iterator belongs to `owner`.
  [[nodiscard]] Position position_in(const Index& owner) const {
    require(belongs_to(owner), "iterator belongs to another map");
    return at_;
  }

  reference operator*() const {
    value_type& entry = Index::entry(index().checked(at_).ref);
    if constexpr (HasOwnKey<value_type>) readable(&entry.first);
    if constexpr (IsConst) {
      readable(&entry.second);
    } else {
      writable_value<Index>(entry.second);
    }
    return entry;
  }
  pointer operator->() const { return &**this; }

  MapIterator& operator++() {
    at_ = index().next(at_);
    return *this;
  }
  MapIterator& operator--()
    requires Index::is_ordered
  {
    at_ = index().previous(at_);
    return *this;
  }
  MapIterator operator++(int) { return std::exchange(*this, ++MapIterator(*this)); }
  MapIterator operator--(int)
    requires Index::is_ordered
  {
    return std::exchange(*this, --MapIterator(*this));
  }

  friend bool operator==(const MapIterator& a, const MapIterator& b) { return a.at_.ref == b.at_.ref; }

 private:
  template <class, bool>
  friend class MapIterator;

  [[nodiscard]] const Index& index() const {
    require(index_ != nullptr, "map iterator is default-constructed");
    return *index_;
  }

  const Index* index_ = nullptr;
  Position at_;
};

/// The iterator of a set or Table. It yields `Part::of(entry)` for the entries of a map.
template <class Base, class Part>
class EntryPartIterator {
 public:
  using iterator_category = typename Base::iterator_category;
  using reference = decltype(Part::of(*Base()));
  using value_type = std::remove_cvref_t<reference>;
  using difference_type = std::ptrdiff_t;
  using pointer = const value_type*;

  EntryPartIterator() = default;
  explicit EntryPartIterator(Base entry) : entry_(entry) {}

  [[nodiscard]] const Base& base() const { return entry_; }
  reference operator*() const { return Part::of(*entry_); }
  pointer operator->() const { return &**this; }
  EntryPartIterator& operator++() {
    ++entry_;
    return *this;
  }
  EntryPartIterator operator++(int) { return EntryPartIterator(entry_++); }
  EntryPartIterator& operator--()
    requires std::bidirectional_iterator<Base>
  {
    --entry_;
    return *this;
  }
  EntryPartIterator operator--(int)
    requires std::bidirectional_iterator<Base>
  {
    return EntryPartIterator(entry_--);
  }
  friend bool operator==(const EntryPartIterator&, const EntryPartIterator&) = default;

 private:
  Base entry_;
};

template <class Derived, class K, class V, class Index>
class alignas(8) BasicMap {
  using Traits = KeyTraits<K>;
  using Position = typename Index::Position;
  using Place = typename Index::Place;

 public:
  using Key = KeyParameter<K>;  ///< Key parameter type: K, const K&, or any text for a key that is a string.
  using key_type = K;
  using mapped_type = V;
  using value_type = typename Index::Entry;
  using size_type = std::size_t;
  using iterator = MapIterator<Index, false>;
  using const_iterator = MapIterator<Index, true>;

  BasicMap() = default;
  /// Takes entries in braces, as in `{{1, "a"}, {2, "b"}}`. Keeps the first of several entries with one key.
  BasicMap(std::initializer_list<std::pair<std::remove_cvref_t<Key>, V>> entries) : BasicMap() {
    for (const auto& [key, value] : entries) insert(key, clone_of(value));
  }
  BasicMap(BasicMap&& other) noexcept : index_(other.index_.take()) {}
  BasicMap& operator=(BasicMap&& other) noexcept {
    const Index taken = other.index_.take();  // `other` may be this map or a part of one of its values.
    clear();
    index_ = taken;
    return *this;
  }
  LOCKSTEP_DELETE_COPY(BasicMap);
  ~BasicMap() {
    static_assert(check_element<V>());
    free_all();
  }

  /// Returns a deep copy.
  [[nodiscard]] Derived clone() const {
    Derived copy;
    for (const auto& [key, value] : *this) copy.insert(Traits::view(key), clone_of(value));
    return copy;
  }
  void swap(BasicMap& other) noexcept { std::swap(*this, other); }

  [[nodiscard]] std::size_t size() const { return index_.size(); }
  [[nodiscard]] bool empty() const { return size() == 0; }

  [[nodiscard]] iterator begin() { return {index_, index_.first()}; }
  [[nodiscard]] iterator end() { return {index_, {}}; }
  [[nodiscard]] const_iterator begin() const { return {index_, index_.first()}; }
  [[nodiscard]] const_iterator end() const { return {index_, {}}; }
  [[nodiscard]] const_iterator cbegin() const { return begin(); }
  [[nodiscard]] const_iterator cend() const { return end(); }

  [[nodiscard]] iterator find(Key key) { return {index_, index_.find(key)}; }
  [[nodiscard]] const_iterator find(Key key) const { return {index_, index_.find(key)}; }
  [[nodiscard]] bool contains(Key key) const { return peek(key) != nullptr; }
  [[nodiscard]] std::size_t count(Key key) const { return contains(key) ? 1 : 0; }
  [[nodiscard]] V& at(Key key) { return writable_value<Index>(std::as_const(*this).at(key)); }
  [[nodiscard]] const V& at(Key key) const {
    const V* const value = peek(key);
    require(value != nullptr, "at() was called with a key that is not in the map");
    return *value;
  }
  /// Returns the value for reading, or null if `key` is absent.
  [[nodiscard]] const V* peek(Key key) const {
    const BlockRef ref = index_.find_place(key).ref;
    return ref.is_null() ? nullptr : readable(&Index::entry(ref).second);
  }
  /// Returns the value for writing, or null if `key` is absent.
  [[nodiscard]] V* get_if(Key key) {
    const V* const value = peek(key);
    return value == nullptr ? nullptr : &writable_value<Index>(*value);
  }
  [[nodiscard]] const V* get_if(Key key) const { return peek(key); }
  /// Returns a copy of the value, or `fallback` if `key` is absent.
  [[nodiscard]] V get(Key key, V fallback) const {
    if (const V* const value = peek(key)) return clone_of(*value);
    return fallback;
  }

  [[gnu::always_inline]] V& operator[](Key key) {
    const Place place = index_.find_place(key);
    if (place.ref.is_null()) return Index::entry(add(key, place).ref).second;
    return writable_value<Index>(*readable(&Index::entry(place.ref).second));
  }
  /// The conversion of `args` to a V must not change this map.
  template <class... Args>
  std::pair<iterator, bool> try_emplace(Key key, Args&&... args) {
    const Place place = index_.find_place(key);
    if (!place.ref.is_null()) return {{index_, Index::position_of(place)}, false};
    return {{index_, add(key, place, make_element<V>(std::forward<Args>(args)...))}, true};
  }
  template <class Value = V>
  std::pair<iterator, bool> emplace(Key key, Value&& value) {
    return try_emplace(key, std::forward<Value>(value));
  }
  template <class Value = V>
  std::pair<iterator, bool> insert_or_assign(Key key, Value&& value) {
    const auto result = try_emplace(key);
    result.first->second = V(std::forward<Value>(value));
    return result;
  }
  std::pair<iterator, bool> insert(std::pair<std::remove_cvref_t<Key>, V> entry) {
    return try_emplace(entry.first, std::move(entry.second));
  }
  /// Inserts an entry. Returns false and changes nothing if `key` exists.
  bool insert(Key key, V value) { return try_emplace(key, std::move(value)).second; }

  std::size_t erase(Key key) {
    const Position found = index_.find(key);
    if (found.ref.is_null()) return 0;
    remove(found);
    return 1;
  }
  iterator erase(const_iterator entry) {
    const Position erased = index_.checked(entry.position_in(index_));
    const Position next = index_.next(erased);
    remove(erased);
    return {index_, next};
  }
  iterator erase(const_iterator first, const_iterator last) {
    while (first != last) first = erase(first);
    return {index_, last.position_in(index_)};
  }
  /// Removes the entries for which `predicate(key, value)` is true. Returns the number removed.
  template <class Predicate>
  std::size_t erase_if(Predicate&& predicate) {
    const std::size_t before = size();
    for (const_iterator next = cbegin(); next != cend();) {
      const const_iterator entry = next++;
      if (predicate(entry->first, entry->second)) erase(entry);
    }
    return before - size();
  }
  /// Removes all entries and frees their memory.
  void clear() noexcept {
    free_all();
    index_.take();
  }

  /// Calls `visit(key, value)` for at most `limit` entries after `cursor`, in iteration order. Returns true and resets
  /// the cursor if no entries remain. See cursor.hpp.
  template <class Visit>
  bool sweep(Cursor<K>& cursor, std::size_t limit, Visit&& visit) {
    require_sweep_limit(limit);
    for (;; --limit) {
      const BlockRef ref = (cursor.active() ? index_.upper_bound(Traits::view(*cursor.last)) : index_.first()).ref;
      if (ref.is_null()) break;
      if (limit == 0) return false;
      if (!cursor.active()) cursor.last.emplace();
      if constexpr (HasOwnKey<value_type>) {
        *cursor.last = Index::entry(ref).first;
      } else {
        *cursor.last = key_in(Index::entry(ref));
      }
      visit(std::as_const(*cursor.last), writable_value<Index>(Index::entry(ref).second));
    }
    cursor.reset();
    return true;
  }

  friend bool operator==(const Derived& a, const Derived& b) {
    return a.size() == b.size() && std::equal(a.begin(), a.end(), b.begin());
  }

  /// Serves lockstep::Prefetch. The map must not be empty.
  void start_probe(Probe& probe, Key key) const { index_.start_probe(probe, key); }
  /// Serves lockstep::prefetched(), with at most probe_group_size keys. The map must not be empty.
  void run_probes(std::span<const std::remove_cvref_t<KeyArg<K>>> keys) const { index_.run_probes(keys); }

 protected:
  [[nodiscard]] const Index& index() const { return index_; }
  /// Adds an entry at the place where Index::find_place() has missed `key`. The map must not have changed since.
  template <class... Value>
  [[gnu::noinline]] Position add(Key key, Place place, Value&&... value) {
    return index_.insert(make_entry(key, std::forward<Value>(value)...), place);
  }

 private:
  template <class M>
  friend std::byte* insert_stored_key(std::byte* map, std::string_view stored);

  /// Adds an entry while an upgrade converts the map. Has a fast path for keys in ascending order, which is the usual
  /// case. Returns null if `key` exists.
  V* add_migrated(Key key) {
    if constexpr (Index::is_ordered) {
      if (index_.can_append(key)) {
        const BlockRef ref = make_entry(key);
        index_.append(ref);
        return &Index::entry(ref).second;
      }
    }
    const Place place = index_.find_place(key);
    return place.ref.is_null() ? &Index::entry(add(key, place).ref).second : nullptr;
  }
  /// Allocates an entry. The key and value are constructed separately, so that any padding between them stays zero.
  template <class... Value>
  [[gnu::always_inline]] static BlockRef make_entry(Key key, Value&&... value) {
    require_no_nan(key);
    // The debugger recognises a new entry as a write of exactly its size (replay/debugger/change_tracker.cpp).
    constexpr bool fills_block = Index::block_bytes() == sizeof(value_type);
    const BlockRef ref = Arena::current().allocate_inline(Index::block_bytes(), fills_block ? sizeof(value_type) : 0);
    value_type& entry = fills_block ? Index::entry(ref) : writable(Index::entry(ref));
    if constexpr (HasOwnKey<value_type>)
      clear_padding_of(*::new (static_cast<void*>(const_cast<K*>(&entry.first))) K(Traits::make(key)));
    note_padding(construct_in_zeros<V>(&entry.second, std::forward<Value>(value)...), 1);
    return ref;
  }
  void remove(Position position) {
    index_.erase(position);
    free_entry(position.ref);
  }
  void free_all() const noexcept {
    dispose(index_, size() * Index::block_bytes(), [](const Index& old) { old.free_all(free_entry); });
  }
  static void free_entry(BlockRef ref) noexcept {
    destroy(&Index::entry(ref), 1);
    forget_padding<V>(ref, Index::block_bytes());
    if constexpr (has_mutable_member<K>()) forget_padding<K>(ref, Index::block_bytes());
    Arena::current().free_inline(ref, Index::block_bytes(), Index::block_bytes());
  }

  Index index_;
};

}  // namespace lockstep::detail
