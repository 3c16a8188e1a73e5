// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Ring is a double-ended queue for actor state: a growable circular array with amortised O(1) operations at both ends.
/// Use it only inside a handler. It is move-only; call clone() to copy it.
///
///     lockstep::Ring<Order> queue;
///     queue.push_back(order);
///     while (!queue.empty() && queue.front().expired(now)) queue.pop_front();
///
/// Growth invalidates references and iterators. detail/sequence.hpp declares element access.

#include <bit>
#include <initializer_list>

#include "lockstep/cursor.hpp"
#include "lockstep/detail/compile_error.hpp"
#include "lockstep/detail/sequence.hpp"

namespace lockstep {

/// A double-ended queue in the actor's arena, with amortised O(1) operations at both ends. A full ring grows, which
/// invalidates references and iterators. It never overwrites an element. Use it only inside a handler.
template <class T>
class alignas(8) Ring : public detail::Sequence<Ring<T>, T> {
 public:
  Ring() = default;
  Ring(std::initializer_list<T> values) : Ring() {
    for (const T& value : values) push_back(detail::clone_of(value));
  }
  Ring(Ring&& other) noexcept { swap(other); }
  Ring& operator=(Ring&& other) noexcept {
    // Move to a temporary first, because `other` may be this container or a part of one of its elements.
    Ring taken(std::move(other));
    swap(taken);
    return *this;
  }
  LOCKSTEP_DELETE_COPY(Ring);
  Ring& operator=(const Ring&) = delete;
  ~Ring() {
    static_assert(check_element<T>());
    free_all();
  }

  [[nodiscard]] Ring clone() const {
    Ring copy;
    copy.head_ = head_;
    for (std::size_t i = 0; i < size_; ++i) copy.push_back(detail::clone_of(peek(i)));
    return copy;
  }
  void swap(Ring& other) noexcept {
    std::swap(data_, other.data_);
    std::swap(head_, other.head_);
    std::swap(size_, other.size_);
    std::swap(log2_capacity_, other.log2_capacity_);
  }

  [[nodiscard]] std::size_t size() const { return size_; }
  /// Returns the capacity, which is initially 0 and grows by doubling.
  [[nodiscard]] std::uint32_t capacity() const { return data_.is_null() ? 0 : std::uint32_t{1} << log2_capacity_; }

  /// Returns an element for reading, without saving it for undo. Index 0 is the front.
  [[nodiscard]] const T& peek(std::size_t index) const { return *detail::readable(slot(checked(index))); }

  void push_back(T value) {
    if (size_ == capacity()) grow();
    construct(slot(size_), std::move(value));
  }
  void push_front(T value) {
    if (size_ == capacity()) grow();
    construct(slot(capacity() - 1), std::move(value));  // The slot before the front.
    --head_;
  }
  template <class... Args>
  T& emplace_back(Args&&... args) {
    push_back(detail::make_element<T>(std::forward<Args>(args)...));
    return this->back();
  }
  /// Traps with TrapKind::misuse if the ring is empty.
  void pop_front() {
    remove(checked(0));
    ++head_;
  }
  /// Traps with TrapKind::misuse if the ring is empty.
  void pop_back() { remove(checked(std::size_t{size_} - 1)); }

  /// Removes all elements and frees their memory.
  void clear() noexcept {
    const Ring old(std::move(*this));
    head_ = old.head_ + old.size_;
  }

  /// Calls `visit(element)` for at most `limit` elements after `cursor`, from front to back. Returns true and resets
  /// the cursor if no elements remain. See cursor.hpp.
  template <class Visit>
  bool sweep(Cursor<>& cursor, std::size_t limit, Visit&& visit) {
    detail::require_sweep_limit(limit);
    for (;; --limit) {
      const std::int32_t visited = cursor.active() ? static_cast<std::int32_t>(*cursor.last + 1 - head_) : 0;
      const auto index = static_cast<std::uint32_t>(std::max(visited, 0));
      if (index >= size_) break;
      if (limit == 0) return false;
      cursor.last = head_ + index;
      visit((*this)[index]);
    }
    cursor.reset();
    return true;
  }

 private:
  template <class, class>
  friend class detail::SequenceIterator;

  [[nodiscard]] detail::SequenceOrigin origin() const { return {data_, head_}; }
  [[nodiscard]] T* slot(std::size_t index) const {
    return detail::element_at<T>(data_, (head_ + index) & (capacity() - 1));
  }
  [[nodiscard]] std::size_t checked(std::size_t index) const {
    detail::require_index("Ring", index, size_);
    return index;
  }
  void construct(T* element, T&& value) {
    detail::record_element_write(element, 1);
    ::new (static_cast<void*>(element)) T(std::move(value));
    ++size_;
  }
  void remove(std::size_t index) {
    T* const element = slot(index);
    detail::record_element_write(element, 1);
    detail::destroy(element, 1);
    detail::vacate(element, 1, [element] { detail::quarantine::invalidate_slot(element, sizeof(T)); });
    if constexpr (detail::is_test_build) {
      const auto position = static_cast<std::uint32_t>(head_ + index);
      detail::quarantine::invalidate_positions(data_, position, position);
    }
    --size_;
    if (detail::is_mostly_spare<T>(size_, std::uint32_t{1} << log2_capacity_)) [[unlikely]]
      release_spare_capacity();
  }
  [[gnu::noinline]] void release_spare_capacity() {
    if (size_ == 0) return clear();
    const auto bytes_for = [](std::size_t count) {
      return block_bytes_for(static_cast<std::uint32_t>(count * sizeof(T)));
    };
    Arena::current().note_spare_capacity(this, bytes_for(capacity()) - bytes_for(std::bit_ceil(size_)));
  }
  /// Doubles the capacity.
  [[gnu::noinline]] void grow() {
    constexpr std::uint64_t first = std::bit_ceil(sizeof(T) < 64 ? 64 / sizeof(T) : 1);
    const std::uint64_t larger = data_.is_null() ? first : std::uint64_t{capacity()} * 2;
    const BlockRef ref = detail::allocate_block(larger * sizeof(T));
    T* const to = detail::block_at<T>(ref);
    detail::record_element_write(to, larger);
    for (std::uint32_t i = 0; i < size_; ++i) detail::relocate(to + ((head_ + i) & (larger - 1)), slot(i), 1);
    detail::forget_padding<T>(data_, std::uint64_t{capacity()} * sizeof(T));
    detail::free_outgrown_block(data_, std::uint64_t{capacity()} * sizeof(T));
    data_ = ref;
    log2_capacity_ = static_cast<std::uint8_t>(std::countr_zero(larger));
  }
  void free_all() const noexcept {
    if (data_.is_null()) return;
    detail::dispose(*this, std::is_trivially_destructible_v<T> ? 0 : size_ * sizeof(T), [](const Ring& old) {
      if constexpr (!std::is_trivially_destructible_v<T>) {
        for (std::uint32_t i = 0; i < old.size_; ++i) detail::destroy(old.slot(i), 1);
      }
      detail::forget_padding<T>(old.data_, std::uint64_t{old.capacity()} * sizeof(T));
      detail::free_block(old.data_, std::uint64_t{old.capacity()} * sizeof(T));
    });
  }

  BlockRef data_;
  std::uint32_t head_ = 0;  // Counter of the front element, modulo 2^32. Element i is at (head_ + i) % capacity().
  std::uint32_t size_ = 0;
  std::uint8_t log2_capacity_ = 0;
  [[maybe_unused]] std::uint8_t zeros_[3] = {};
};
static_assert(sizeof(Ring<std::uint8_t>) == 16);

template <class T>
struct ContainerTraits<Ring<T>> {
  static constexpr std::string_view kind = "ring/2";
  static constexpr std::uint64_t parameter = 0;
  using Elements = TypeList<T>;
};

}  // namespace lockstep
