// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The iterator of Map and HashMap. It is valid until its entry is erased or its map is moved. Dereferencing a mutable
/// iterator saves the value for undo.

#include <iterator>

#include "lockstep/detail/elements.hpp"

namespace lockstep::detail {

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

  /// Returns the position. Traps unless this iterator belongs to `owner`.
  [[nodiscard]] Position position_in(const Index& owner) const {
    require(&owner == index_, "iterator belongs to another map");
    return at_;
  }

  reference operator*() const {
    value_type& entry = Index::entry(index().checked(at_).link);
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

  friend bool operator==(const MapIterator& a, const MapIterator& b) { return a.at_.link == b.at_.link; }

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

}  // namespace lockstep::detail
