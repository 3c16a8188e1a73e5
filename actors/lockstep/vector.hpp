// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Vector is a growable, bounds-checked array for actor state. Use it only inside a handler. It is move-only; call
/// clone() to copy it.
///
///     lockstep::Vector<Order> orders;
///     orders.push_back({.id = 7, .price = 100});
///     orders[0].price += 1;
///     for (const Order& order : orders.view()) sum += order.price;
///
/// A function with a std::vector name behaves as in std::vector, except that a violated precondition is a misuse trap.
/// Growing or erasing invalidates references, iterators and views. detail/sequence.hpp declares element access.

#include <algorithm>
#include <initializer_list>
#include <span>

#include "lockstep/detail/compile_error.hpp"
#include "lockstep/detail/sequence.hpp"

namespace lockstep {

namespace detail {
class RunningChange;
}  // namespace detail

/// A growable array in the actor's arena, with the interface of std::vector. Use it only inside a handler. An index
/// that is out of range traps with TrapKind::misuse. Growing or erasing invalidates references, iterators and views.
template <class T>
class alignas(8) Vector : public detail::Sequence<Vector<T>, T> {
 public:
  using typename detail::Sequence<Vector, T>::iterator;
  using typename detail::Sequence<Vector, T>::const_iterator;

  Vector() = default;
  Vector(std::initializer_list<T> values) { assign(values); }
  Vector(Vector&& other) noexcept { swap(other); }
  Vector& operator=(Vector&& other) noexcept {
    Vector taken(std::move(other));  // Move first: `other` may be *this, or be stored inside one of its elements.
    swap(taken);
    return *this;
  }
  LOCKSTEP_DELETE_COPY(Vector);
  Vector& operator=(const Vector&) = delete;
  ~Vector() {
    static_assert(check_element<T>());
    free_all();
  }

  [[nodiscard]] Vector clone() const {
    Vector copy;
    copy.assign(view());
    return copy;
  }
  void swap(Vector& other) noexcept {
    std::swap(data_, other.data_);
    std::swap(size_, other.size_);
    std::swap(capacity_, other.capacity_);
    std::swap(reserved_, other.reserved_);
  }

  [[nodiscard]] std::size_t size() const { return size_; }
  [[nodiscard]] std::size_t capacity() const { return capacity_; }

  /// Returns an element for reading, without saving it for undo.
  [[nodiscard]] const T& peek(std::size_t index) const {
    detail::require_index("Vector", index, size_);
    return *detail::readable(detail::element_at<T>(data_, index));
  }
  /// Returns all elements for reading.
  [[nodiscard]] std::span<const T> view() const { return {data(), size_}; }
  [[nodiscard]] const T* data() const { return detail::readable(first_element(), size_); }
  /// Saves all elements for undo, so that any of them can be written through the pointer.
  [[nodiscard]] T* data() {
    if (size_ != 0) detail::record_element_write(elements(), size_);
    return first_element();
  }
  template <class Element>
    requires std::is_same_v<Element, const T>
  operator std::span<Element>() const {
    return view();
  }
  /// Saves all elements for undo, as data() does. Use view() to read.
  template <class Element>
    requires std::is_same_v<Element, T>
  operator std::span<Element>() {
    return {data(), size_};
  }

  void push_back(T value) { append(std::move(value)); }
  template <class... Args>
  T& emplace_back(Args&&... args) {
    return append(detail::make_element<T>(std::forward<Args>(args)...));
  }
  /// Traps with TrapKind::misuse if the vector is empty.
  void pop_back() { erase(std::size_t{size_} - 1); }

  /// Inserts `value` before `index`, or appends it if `index` equals size().
  iterator insert(std::size_t index, T value) {
    ::new (static_cast<void*>(open_gap(index, 1))) T(std::move(value));
    return {*this, index};
  }
  iterator insert(const_iterator before, T value) { return insert(before.index_in(this), std::move(value)); }
  /// Inserts copies of a range, which may be part of this vector.
  template <class Iterator>
    requires(!std::is_integral_v<Iterator>)
  iterator insert(const_iterator before, Iterator first, Iterator last) {
    const std::size_t index = before.index_in(this);
    Vector values;
    values.assign(first, last);
    if (!values.empty()) std::uninitialized_move_n(values.elements(), values.size_, open_gap(index, values.size_));
    return {*this, index};
  }

  /// Removes `count` elements and preserves the order of the rest.
  iterator erase(std::size_t index, std::size_t count = 1) {
    detail::require(count <= size_ && index <= size_ - count, "Vector cannot remove an element that is out of range");
    if (count == 0) return {*this, index};
    if (count == size_ && Arena::current().should_replace(count * sizeof(T))) {
      clear();
      return this->end();
    }
    T* const first = elements() + index;
    detail::record_element_write(first, size_ - index);
    detail::destroy(first, count);
    detail::relocate(first, first + count, size_ - index - count);
    size_ -= static_cast<std::uint32_t>(count);
    detail::vacate(elements() + size_, count, [this, index, count] { invalidate_erased(index, count); });
    if (detail::is_mostly_spare<T>(std::max(size_, reserved_), capacity_)) [[unlikely]]
      release_spare_capacity();
    return {*this, index};
  }
  iterator erase(const_iterator element) { return erase(element.index_in(this)); }
  iterator erase(const_iterator first, const_iterator last) {
    return erase(first.index_in(this), last.index_in(this) - first.index_in(this));
  }
  /// Removes the elements for which `predicate(element)` is true. Returns the number removed.
  template <class Predicate>
  std::size_t erase_if(Predicate predicate) {
    const std::size_t before = size_;
    erase(std::remove_if(this->begin(), this->end(), predicate), this->end());
    return before - size_;
  }

  void resize(std::size_t size) {
    for (prepare_resize(size); size_ < size; ++size_) detail::construct_in_zeros<T>(elements() + size_);
  }
  void resize(std::size_t size, T value) {
    for (prepare_resize(size); size_ < size;) append(detail::clone_of(value));
  }
  /// Makes room for `capacity` elements. A compaction of the actor keeps the room of the latest call.
  void reserve(std::size_t capacity) {
    grow_to(capacity);
    reserved_ = static_cast<std::uint32_t>(capacity);
  }
  /// Removes all elements and frees their memory.
  void clear() noexcept { *this = Vector(); }

  /// Replaces the contents with copies of a range, which may be part of this vector.
  template <class Iterator>
    requires(!std::is_integral_v<Iterator>)
  void assign(Iterator first, Iterator last) {
    Vector values;
    if constexpr (requires { last - first; }) values.grow_to(static_cast<std::size_t>(last - first));
    for (; first != last; ++first) {
      if constexpr (std::is_constructible_v<T, decltype(*first)>) {
        values.emplace_back(*first);
      } else {
        values.append(detail::clone_of(*first));
      }
    }
    swap(values);
  }
  void assign(std::span<const T> values) { assign(values.begin(), values.end()); }
  void assign(std::initializer_list<T> values) { assign(values.begin(), values.end()); }
  void assign(std::size_t count, T value) {
    clear();
    resize(count, std::move(value));
  }

 private:
  template <class, class>
  friend class detail::SequenceIterator;
  friend class detail::RunningChange;

  [[nodiscard]] detail::SequenceOrigin origin() const { return {data_, 0}; }
  /// The result must not leave this class. Use first_element() for that.
  [[nodiscard]] T* elements() const { return data_.is_null() ? nullptr : detail::block_at<T>(data_); }
  [[nodiscard]] T* first_element() const {
    if constexpr (detail::is_test_build) detail::quarantine::note_array_use(elements());
    return data_.is_null() ? nullptr : detail::element_at<T>(data_, 0);
  }
  /// Reports that the references from element `index` on are invalid. Returns true if the elements have moved.
  bool invalidate_from(std::size_t index) const {
    detail::quarantine::invalidate_positions(data_, static_cast<std::uint32_t>(index), UINT32_MAX);
    return detail::quarantine::invalidate_tail(elements(), capacity_ * sizeof(T), index * sizeof(T));
  }
  /// Reports that `count` elements have been erased at `index`.
  void invalidate_erased(std::size_t index, std::size_t count) const {
    if (invalidate_from(index)) return;

    T* const block = elements();
    detail::quarantine::poison(block + size_, count * sizeof(T));
    if constexpr (detail::is_test_build) {
      const std::size_t end_of_erased = std::min<std::size_t>(index + count, size_);
      detail::quarantine::hide(block, index * sizeof(T), (end_of_erased - index) * sizeof(T));
      detail::quarantine::hide(block, end_of_erased * sizeof(T), (size_ - end_of_erased) * sizeof(T));
    }
  }
  /// Inserts `count` slots before `index`. The caller must construct the elements without throwing.
  T* open_gap(std::size_t index, std::uint32_t count) {
    detail::require(index <= size_, "Vector insert position is out of range");
    if (count > capacity_ - size_) reserve_for(std::uint64_t{size_} + count);
    if constexpr (detail::is_test_build) invalidate_from(index);
    T* const gap = elements() + index;
    detail::record_element_write(gap, size_ - index + count);
    detail::relocate(gap + count, gap, size_ - index);
    size_ += count;
    return gap;
  }
  /// To shrink, removes the elements from index `size` onwards. To grow, reserves space for the new elements and saves
  /// that space for undo.
  void prepare_resize(std::size_t size) {
    if (size <= size_) return static_cast<void>(erase(size, size_ - size));
    if (size > capacity_) grow_to(std::max(size, std::size_t{size_} * 2));
    detail::record_element_write(elements() + size_, size - size_);
  }
  void free_all() const noexcept {
    if (data_.is_null()) return;
    detail::dispose(*this, std::is_trivially_destructible_v<T> ? 0 : size_ * sizeof(T), [](const Vector& old) {
      detail::destroy(old.elements(), old.size_);
      detail::forget_padding<T>(old.data_, std::uint64_t{old.capacity_} * sizeof(T));
      detail::free_block(old.data_, std::uint64_t{old.capacity_} * sizeof(T));
    });
  }
  T& append(T&& value) {
    if (size_ == capacity_) [[unlikely]]
      reserve_for(std::uint64_t{size_} + 1);
    T* const slot = detail::element_at<T>(data_, size_);
    detail::record_element_write(slot, 1);
    ::new (static_cast<void*>(slot)) T(std::move(value));
    ++size_;
    return *slot;
  }
  [[gnu::noinline]] void release_spare_capacity() {
    const std::uint32_t kept = std::max(2 * size_, reserved_);
    if (kept == 0) return clear();
    Arena::current().note_spare_capacity(this, (capacity_ - detail::fitting_capacity<T>(kept)) * sizeof(T));
  }
  void grow_to(std::size_t capacity) {
    if (capacity > capacity_) reallocate(detail::fitting_capacity<T>(capacity));
  }
  [[gnu::noinline]] void reserve_for(std::uint64_t needed) { reallocate(detail::grown_capacity<T>(capacity_, needed)); }
  void reallocate(std::uint32_t capacity) {
    const BlockRef ref = detail::allocate_block(std::uint64_t{capacity} * sizeof(T));
    if (size_ != 0) {
      T* const to = detail::block_at<T>(ref);
      detail::record_element_write(to, size_);
      detail::relocate(to, elements(), size_);
    }
    detail::forget_padding<T>(data_, std::uint64_t{capacity_} * sizeof(T));
    detail::free_outgrown_block(data_, std::uint64_t{capacity_} * sizeof(T));
    data_ = ref;
    capacity_ = capacity;
  }

  BlockRef data_;
  std::uint32_t size_ = 0;
  std::uint32_t capacity_ = 0;
  std::uint32_t reserved_ = 0;  // The argument of the latest reserve().
};
static_assert(sizeof(Vector<std::uint8_t>) == 16);

template <class T>
struct ContainerTraits<Vector<T>> {
  static constexpr std::string_view kind = "vector/1";
  static constexpr std::uint64_t parameter = 0;
  using Elements = TypeList<T>;
};

}  // namespace lockstep
