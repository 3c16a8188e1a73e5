// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Element access and iterators for Vector and Ring. An iterator holds an index and dereferences through the
/// container's operator[]. Every access is therefore bounds-checked, and every mutable access is saved for undo.

#include <compare>
#include <iterator>

#include "lockstep/detail/elements.hpp"

namespace lockstep::detail {

/// The location of a container's elements. An iterator keeps a copy, to detect that the container has reallocated or
/// that elements were added or removed at the front.
struct SequenceOrigin {
  BlockRef block;          ///< The block that holds the elements.
  std::uint32_t head = 0;  ///< Increases by one, modulo 2^32, for each element removed from the front of a Ring.
};

/// An iterator over the container `Owner`, whose elements have type `T`. In a const_iterator, both types are const.
template <class Owner, class T>
class SequenceIterator {
 public:
  using iterator_category = std::random_access_iterator_tag;
  using value_type = std::remove_const_t<T>;
  using difference_type = std::ptrdiff_t;
  using reference = T&;
  using pointer = T*;

  SequenceIterator() = default;
  SequenceIterator(Owner& owner, std::size_t index)
      : owner_(&owner),
        origin_(owner.origin()),
        index_(index),
        checked_edits_(is_test_build ? quarantine::sequence_edits : unchecked) {}
  template <class Mutable>
    requires std::is_same_v<const Mutable, Owner>
  SequenceIterator(const SequenceIterator<Mutable, value_type>& other)
      : owner_(other.owner_), origin_(other.origin_), index_(other.index_), checked_edits_(other.checked_edits_) {}

  /// Returns the current index of the element. Traps unless this is a valid iterator of `owner`.
  [[nodiscard]] std::size_t index_in(const Owner* owner) const {
    require(owner != nullptr && owner == owner_ && owner->origin().block == origin_.block,
            "iterator belongs to another container, or its container has grown or moved");
    if constexpr (is_test_build) require(!is_stale(), "iterator was invalidated by an insert or an erase");
    return index_from(owner->origin());
  }

  T& operator*() const {
    if constexpr (is_test_build) {
      if (void* const garbage = is_stale() ? quarantine::garbage(sizeof(T)) : nullptr) return *static_cast<T*>(garbage);
    }
    const std::size_t index = index_in(owner_);
    return (*owner_)[index];
  }
  T* operator->() const { return &**this; }
  T& operator[](difference_type n) const { return *(*this + n); }

  SequenceIterator& operator+=(difference_type n) {
    if constexpr (is_test_build) {
      check_edits();
    } else {
      checked_edits_ = unchecked;
    }
    index_ += static_cast<std::size_t>(n);
    return *this;
  }
  SequenceIterator& operator-=(difference_type n) { return *this += -n; }
  SequenceIterator& operator++() { return *this += 1; }
  SequenceIterator& operator--() { return *this -= 1; }
  SequenceIterator operator++(int) { return std::exchange(*this, *this + 1); }
  SequenceIterator operator--(int) { return std::exchange(*this, *this - 1); }

  friend SequenceIterator operator+(SequenceIterator at, difference_type n) { return at += n; }
  friend SequenceIterator operator+(difference_type n, SequenceIterator at) { return at += n; }
  friend SequenceIterator operator-(SequenceIterator at, difference_type n) { return at -= n; }
  friend difference_type operator-(const SequenceIterator& a, const SequenceIterator& b) {
    return static_cast<difference_type>(a.index_ - b.index_from(a.origin_));
  }
  friend bool operator==(const SequenceIterator& a, const SequenceIterator& b) { return a - b == 0; }
  friend std::strong_ordering operator<=>(const SequenceIterator& a, const SequenceIterator& b) { return a - b <=> 0; }

 private:
  template <class, class>
  friend class SequenceIterator;

  static constexpr std::uint32_t unchecked = 0;
  static constexpr std::uint32_t stale = UINT32_MAX;

  /// Finds out whether a quarantine has seen an insert or an erase that invalidates this iterator.
  void check_edits() const {
    if (checked_edits_ == quarantine::sequence_edits || checked_edits_ == unchecked || checked_edits_ == stale) return;

    const auto position = static_cast<std::uint32_t>(origin_.head + index_);
    const bool is_invalid = quarantine::is_invalidated_since(origin_.block, position, checked_edits_);
    checked_edits_ = is_invalid ? stale : quarantine::sequence_edits;
  }
  [[nodiscard]] bool is_stale() const {
    check_edits();
    return checked_edits_ == stale;
  }
  [[nodiscard]] std::size_t index_from(SequenceOrigin origin) const {
    return index_ - static_cast<std::size_t>(static_cast<std::int32_t>(origin.head - origin_.head));
  }

  Owner* owner_ = nullptr;
  SequenceOrigin origin_;
  std::size_t index_ = 0;
  mutable std::uint32_t checked_edits_ = unchecked;  // The value of sequence_edits at the last check.
};

/// The base class of Vector and Ring. `Derived` provides size(), peek() and origin().
template <class Derived, class T>
class Sequence {
 public:
  using value_type = T;
  using size_type = std::size_t;
  using difference_type = std::ptrdiff_t;
  using reference = T&;
  using const_reference = const T&;
  using iterator = SequenceIterator<Derived, T>;
  using const_iterator = SequenceIterator<const Derived, const T>;

  [[nodiscard]] bool empty() const { return self().size() == 0; }

  /// These functions trap if the element does not exist. The non-const overloads save the element for undo.
  [[nodiscard]] T& operator[](std::size_t index) { return writable(self().peek(index)); }
  [[nodiscard]] const T& operator[](std::size_t index) const { return self().peek(index); }
  [[nodiscard]] T& at(std::size_t index) { return (*this)[index]; }
  [[nodiscard]] const T& at(std::size_t index) const { return (*this)[index]; }
  [[nodiscard]] T& front() { return at(0); }
  [[nodiscard]] const T& front() const { return at(0); }
  [[nodiscard]] T& back() { return at(self().size() - 1); }
  [[nodiscard]] const T& back() const { return at(self().size() - 1); }

  [[nodiscard]] iterator begin() { return {self(), 0}; }
  [[nodiscard]] iterator end() { return {self(), self().size()}; }
  [[nodiscard]] const_iterator begin() const { return {self(), 0}; }
  [[nodiscard]] const_iterator end() const { return {self(), self().size()}; }
  [[nodiscard]] const_iterator cbegin() const { return begin(); }
  [[nodiscard]] const_iterator cend() const { return end(); }
  [[nodiscard]] auto rbegin() { return std::reverse_iterator(end()); }
  [[nodiscard]] auto rend() { return std::reverse_iterator(begin()); }
  [[nodiscard]] auto rbegin() const { return std::reverse_iterator(end()); }
  [[nodiscard]] auto rend() const { return std::reverse_iterator(begin()); }

  friend bool operator==(const Derived& a, const Derived& b) {
    return std::equal(a.begin(), a.end(), b.begin(), b.end());
  }

 private:
  [[nodiscard]] Derived& self() { return static_cast<Derived&>(*this); }
  [[nodiscard]] const Derived& self() const { return static_cast<const Derived&>(*this); }
};

}  // namespace lockstep::detail
