// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Pool stores objects that refer to each other by Handle instead of by pointer. Each slot of the pool has a generation
/// counter, which the handle includes. A handle to an erased object is therefore detected, unless the slot has since
/// been reused 2^31 times. Objects never move, so inserts keep references valid. Use it only inside a handler. It is
/// move-only; clone() returns a copy that accepts the same handles.
///
///     struct Order { lockstep::Handle<Order> next; std::int64_t price = 0; };
///     lockstep::Pool<Order> orders;
///     const auto id = orders.insert({.price = 100});
///     if (Order* order = orders.find(id)) order->price += 1;
///
/// Non-const find() and operator[] copy the object to the undo log, so that a failed handler can be rolled back. The
/// handler fails if that log fills, so use peek() to read.
///
/// Slots are allocated on demand, in segments of 8, 16, 32 and so on. A slot holds a generation (odd while in use), a
/// free-list reference and the object. The most recently freed slot is reused first.

#include "lockstep/cursor.hpp"
#include "lockstep/detail/compile_error.hpp"
#include "lockstep/detail/elements.hpp"
#include "lockstep/detail/stored_containers.hpp"

namespace lockstep {

/// Identifies an object in a Pool<T>. A default-constructed handle is null. T may be incomplete.
template <class T>
struct Handle {
  std::uint32_t index = 0;
  std::uint32_t generation = 0;

  [[nodiscard]] bool is_null() const { return generation == 0; }
  friend bool operator==(const Handle&, const Handle&) = default;
};

/// A slot map: it stores objects in the actor's arena, and finds them by Handle in O(1) time. Objects never move. The
/// handle of an erased object becomes stale. Use it only inside a handler.
template <class T>
class alignas(8) Pool {
 public:
  using value_type = T;

  Pool() = default;
  Pool(Pool&& other) noexcept { swap(other); }
  Pool& operator=(Pool&& other) noexcept {
    Pool taken(std::move(other));  // Move first: `other` may be *this, or be stored inside one of its elements.
    swap(taken);
    return *this;
  }
  LOCKSTEP_DELETE_COPY(Pool);
  Pool& operator=(const Pool&) = delete;
  ~Pool() {
    static_assert(check_element<T>());
    detail::dispose(*this, high_ * sizeof(Slot), [](const Pool& old) { old.free_all(); });
  }

  [[nodiscard]] Pool clone() const {
    Pool copy;
    copy.base_generation_ = base_generation_;
    while (copy.high_ < high_) {
      const Slot* const from = slot(copy.high_);
      Slot* const to = copy.append_slot();
      to->generation = from->generation;
      to->next_free = from->next_free;
      if (from->in_use()) ::new (static_cast<void*>(to->bytes)) T(detail::clone_of(from->object()));
      detail::note_padding(&to->object(), 1);
    }
    copy.free_ = free_;
    copy.size_ = size_;
    return copy;
  }
  void swap(Pool& other) noexcept {
    std::swap(directory_, other.directory_);
    std::swap(high_, other.high_);
    std::swap(free_, other.free_);
    std::swap(size_, other.size_);
    std::swap(base_generation_, other.base_generation_);
    std::swap(scanned_slots_, other.scanned_slots_);
  }

  [[nodiscard]] std::size_t size() const { return size_; }
  [[nodiscard]] bool empty() const { return size_ == 0; }

  /// Returns a handle that is valid until the object is erased. Another pool cannot detect that it is not its own.
  Handle<T> insert(T value) {
    const std::uint32_t index = free_ != 0 ? free_ - 1 : high_;
    Slot* to = nullptr;
    if (free_ != 0) {
      to = slot(index);
      detail::record_write(to, 1);
      free_ = to->next_free;
      to->next_free = 0;
    } else {
      to = append_slot();
      to->generation = base_generation_;
    }
    ::new (static_cast<void*>(to->bytes)) T(std::move(value));
    detail::note_padding(&to->object(), 1);
    to->generation += 1;
    ++size_;
    return {index, to->generation};
  }

  /// Returns the object, or null if the handle is null or stale.
  [[nodiscard]] T* find(Handle<T> handle) {
    Slot* const at = lookup(handle);
    if (at == nullptr) return nullptr;
    detail::record_element_write(&at->object(), 1);
    return &at->object();
  }
  [[nodiscard]] const T* find(Handle<T> handle) const { return peek(handle); }
  /// Like find(), but does not save the object for undo.
  [[nodiscard]] const T* peek(Handle<T> handle) const {
    const Slot* const at = lookup(handle);
    return at != nullptr ? detail::readable(&at->object()) : nullptr;
  }
  [[nodiscard]] bool contains(Handle<T> handle) const { return lookup(handle) != nullptr; }
  /// Traps if the handle is null or stale.
  [[nodiscard]] T& operator[](Handle<T> handle) { return *checked(find(handle)); }
  [[nodiscard]] const T& operator[](Handle<T> handle) const { return *checked(peek(handle)); }

  /// Removes the object. Returns false if the handle is null or stale. A large pool frees its memory with its last
  /// object.
  bool erase(Handle<T> handle) {
    Slot* const at = lookup(handle);
    if (at == nullptr) return false;
    detail::record_write(at, 1);
    detail::destroy(&at->object(), 1);
    at->generation += 1;
    at->next_free = free_;
    detail::vacate(at->bytes, sizeof at->bytes, [at] { detail::quarantine::invalidate_slot(at, sizeof(Slot)); });
    free_ = handle.index + 1;
    --size_;
    if (high_ > Arena::min_reclaimed_bytes / sizeof(Slot) && size_ <= high_ / 2) [[unlikely]]
      release_spare_capacity();
    return true;
  }

  /// Calls `visit(handle, object)` for each object in slot order, which is deterministic. The non-const overload copies
  /// every object to the undo log, in case the handler fails. `visit` may insert and erase.
  template <class Visit>
  void for_each(Visit&& visit) {
    for (std::uint32_t index = 0; index < high_; ++index) {
      Slot* const at = slot(index);
      if (!at->in_use()) continue;
      detail::record_element_write(&at->object(), 1);
      visit(Handle<T>{index, at->generation}, at->object());
    }
  }
  template <class Visit>
  void for_each(Visit&& visit) const {
    for (std::uint32_t index = 0; index < high_; ++index) {
      const Slot* const at = slot(index);
      if (at->in_use()) visit(Handle<T>{index, at->generation}, *detail::readable(&at->object()));
    }
  }

  /// Calls `visit(handle, object)` for the objects in at most `limit` slots after `cursor`. Returns true and resets the
  /// cursor if no slots remain. See cursor.hpp.
  template <class Visit>
  bool sweep(Cursor<>& cursor, std::size_t limit, Visit&& visit) {
    detail::require_sweep_limit(limit);
    for (std::uint32_t index = cursor.active() ? *cursor.last + 1 : 0; index < high_; ++index, --limit) {
      if (limit == 0) return false;
      cursor.last = index;
      Slot* const at = slot(index);
      if (at->in_use()) visit(Handle<T>{index, at->generation}, detail::writable(at->object()));
    }
    cursor.reset();
    return true;
  }

  /// Removes all objects and frees their memory. Existing handles become stale.
  void clear() noexcept {
    std::uint32_t newest = base_generation_;
    for (std::uint32_t index = 0; index < high_; ++index) newest = std::max(newest, slot(index)->generation);
    *this = Pool();
    base_generation_ = newest + newest % 2;
  }

 private:
  struct Slot : detail::PoolSlotHeader {
    alignas(T) std::byte bytes[sizeof(T)];

    [[nodiscard]] T& object() { return *reinterpret_cast<T*>(bytes); }
    [[nodiscard]] const T& object() const { return *reinterpret_cast<const T*>(bytes); }
  };

  [[nodiscard]] static std::uint64_t segment_bytes(std::uint32_t segment) {
    return detail::segment_slots(segment) * sizeof(Slot);
  }
  [[nodiscard]] BlockRef* directory() const { return detail::block_at<BlockRef>(directory_); }
  [[nodiscard]] Slot* slot(std::uint32_t index) const {
    return detail::element_at<Slot>(directory()[detail::segment_of(index)], detail::index_in_segment(index));
  }
  [[nodiscard]] Slot* lookup(Handle<T> handle) const {
    if (handle.index >= high_ || handle.generation % 2 == 0) return nullptr;
    Slot* const at = slot(handle.index);
    return at->generation == handle.generation ? at : nullptr;
  }
  template <class Object>
  [[nodiscard]] static Object* checked(Object* object) {
    detail::require(object != nullptr, "Pool handle is null or refers to an erased object");
    return object;
  }

  /// Appends a slot and saves it in the undo log, so that the caller can write to it without calling before_write().
  Slot* append_slot() {
    const std::uint32_t segment = detail::segment_of(high_);
    if (directory_.is_null()) directory_ = detail::allocate_block(detail::pool_directory_bytes);
    if (segment == detail::directory_refs) detail::trap_oversized_block();
    if (directory()[segment].is_null()) {
      const BlockRef ref = detail::allocate_block(segment_bytes(segment));
      detail::record_write(directory() + segment, 1);
      directory()[segment] = ref;
    }
    Slot* const result = slot(high_);
    detail::record_write(result, 1);
    ++high_;
    return result;
  }
  /// Reports the segments after the last object, whenever they become more. Each slot is scanned only once, until the
  /// pool has been half full again. A report can therefore include a slot that is back in use.
  [[gnu::noinline]] void release_spare_capacity() {
    if (size_ == 0) return clear();
    if (size_ == high_ / 2) scanned_slots_ = 0;
    if (!detail::is_mostly_spare<Slot>(size_, high_)) return;
    const std::uint32_t old_last = high_ - 1 - scanned_slots_;
    std::uint32_t last = old_last;
    while (last != 0 && !slot(last)->in_use()) --last;
    scanned_slots_ = high_ - 1 - last;
    if (detail::segment_of(last) == detail::segment_of(old_last)) return;
    std::uint64_t bytes = 0;
    for (std::uint32_t segment = detail::segment_of(high_ - 1); segment != detail::segment_of(last); --segment)
      bytes += block_bytes_for(static_cast<std::uint32_t>(segment_bytes(segment)));
    Arena::current().note_spare_capacity(this, bytes);
  }
  void free_all() const noexcept {
    if (directory_.is_null()) return;
    if constexpr (!std::is_trivially_destructible_v<T>) {
      for (std::uint32_t index = 0; index < high_; ++index) {
        if (slot(index)->in_use()) detail::destroy(&slot(index)->object(), 1);
      }
    }
    for (std::uint32_t segment = 0; segment < detail::directory_refs && !directory()[segment].is_null(); ++segment) {
      detail::forget_padding<T>(directory()[segment], segment_bytes(segment));
      detail::free_block(directory()[segment], segment_bytes(segment));
    }
    detail::free_block(directory_, detail::pool_directory_bytes);
  }

  BlockRef directory_;
  std::uint32_t high_ = 0;  // Number of slots ever used.
  std::uint32_t free_ = 0;  // Index + 1 of the first free slot, or 0.
  std::uint32_t size_ = 0;
  // Initial value of a new slot's generation, the counter that detects stale handles. An even value marks a free slot.
  std::uint32_t base_generation_ = 0;
  std::uint32_t scanned_slots_ = 0;  // The number of last slots that release_spare_capacity() has found free.
};
static_assert(sizeof(Pool<std::uint64_t>) == 24);

template <class T>
struct ContainerTraits<Pool<T>> {
  static constexpr std::string_view kind = "pool/1";
  static constexpr std::uint64_t parameter = 0;
  using Elements = TypeList<T>;
};

}  // namespace lockstep
