// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Internal memory helpers for the containers. They operate on this thread's current arena. Container invariants:
///
/// * An all-zero container is valid and empty.
/// * Unused memory is zero, so the same operations produce the same bytes.
/// * Elements are moved with memcpy, so state must not depend on its own address.
/// * A container saves only its allocated blocks in the undo log, not its own fields. Those fields are part of the
///   enclosing object, which is already saved: by the executor if it is the actor struct, and otherwise by the
///   container that returned a mutable reference to it.
/// * Destructors free memory but never write, so they cannot throw.

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <memory>
#include <type_traits>
#include <utility>

#include "lockstep/detail/arena.hpp"
#include "lockstep/detail/invalidation.hpp"
#include "lockstep/detail/padding.hpp"

namespace lockstep::detail {

/// Aborts the running handler unless `holds` is true. `violation` describes the error and must be a string literal.
constexpr void require(bool holds, const char* violation) {
  if (!holds) [[unlikely]]
    trap(TrapKind::misuse, violation);
}

[[noreturn, gnu::cold]] void trap_index(const char* container, std::size_t index, std::size_t size);

/// Raises a misuse trap unless `index` is less than `size`.
constexpr void require_index(const char* container, std::size_t index, std::size_t size) {
  if (index >= size) [[unlikely]]
    trap_index(container, index, size);
}

inline void require_sweep_limit(std::size_t limit) {
  require(limit != 0, "sweep() needs a limit of at least 1");
}

[[noreturn]] inline void trap_oversized_block() {
  trap(TrapKind::arena_exhausted, "bytes in one container block", UINT32_MAX);
}

/// Allocates from the current arena. Throws TrapError{arena_exhausted} if it is full or `bytes` is 4 GiB or more.
/// The first `written_bytes` of the block need no record_write().
[[nodiscard]] inline BlockRef allocate_block(std::uint64_t bytes, std::uint64_t written_bytes = 0) {
  if (bytes > UINT32_MAX) trap_oversized_block();
  return Arena::current().allocate(static_cast<std::uint32_t>(bytes), static_cast<std::uint32_t>(written_bytes));
}

inline void free_block(BlockRef ref, std::uint64_t bytes) noexcept {
  Arena::current().free(ref, static_cast<std::uint32_t>(bytes));
}

inline void free_outgrown_block(BlockRef ref, std::uint64_t bytes) noexcept {
  if (!ref.is_null()) Arena::current().free_outgrown(ref, static_cast<std::uint32_t>(bytes));
}

template <class T>
[[nodiscard, gnu::always_inline]] inline T* block_at(BlockRef ref) {
  return reinterpret_cast<T*>(Arena::current_at(ref));
}

template <class T>
[[nodiscard, gnu::always_inline]] inline T* element_at(BlockRef block, std::size_t index) {
  return Arena::current_element_at<T>(block, index);
}

/// Saves `count` elements in the undo log. Call it before modifying them. Throws TrapError if the log is full.
template <class T>
void record_write(T* first, std::size_t count) {
  Arena::current().before_write(first, count * sizeof(T));
}
inline constexpr std::size_t unknown_offset = 16;
/// Saves one object. `offset` is its address modulo 16, if the caller has found it with block_at() and knows that.
template <std::size_t offset = unknown_offset, class T>
void record_write(T* object) {
  constexpr std::size_t highest_offset = offset == unknown_offset ? 16 - std::min<std::size_t>(alignof(T), 16) : offset;
  constexpr std::size_t units = padded_bytes(highest_offset + sizeof(T)) / 16;
  if constexpr (units <= 8 && units == padded_bytes(offset % 16 + sizeof(T)) / 16) {
    Arena& arena = offset == unknown_offset ? Arena::current() : Arena::current_unchecked();
    arena.before_fixed_write<units>(object, sizeof(T));
  } else {
    record_write(object, 1);
  }
}

/// Has the padding of elements cleared when the handler returns. Call it after saving them in the undo log.
template <class T>
void note_padding([[maybe_unused]] const T* first, [[maybe_unused]] std::size_t count) noexcept {
  if constexpr (needs_clearing<T>) Arena::current().note_padded(first, count, clear_padding<T>);
}

/// Call before freeing a block whose elements may have been passed to note_padding().
template <class T>
void forget_padding([[maybe_unused]] BlockRef ref, [[maybe_unused]] std::uint64_t bytes) noexcept {
  if constexpr (needs_clearing<T>) Arena::current().forget_padded(ref, static_cast<std::uint32_t>(bytes));
}

/// Prepares `count` elements of an application's type for writing.
template <class T>
void record_element_write(T* first, std::size_t count) {
  record_write(first, count);
  note_padding(first, count);
}

/// Saves an object in the undo log and returns it for writing.
template <std::size_t offset = unknown_offset, class T>
[[nodiscard]] T& writable(const T& object) {
  T& result = const_cast<T&>(object);
  record_write<offset>(&result);
  note_padding(&result, 1);
  return result;
}

/// An entry of a map that stores its key beside its value, and not inside it.
template <class Entry>
concept HasOwnKey = requires { typename Entry::first_type; };

/// Like writable(), for the value of an entry in a map whose entries are found by `Index`.
template <class Index, class V>
V& writable_value(const V& value) {
  using Entry = typename Index::Entry;
  if constexpr (HasOwnKey<Entry>) {
    constexpr std::size_t key_bytes = (sizeof(typename Entry::first_type) + alignof(V) - 1) / alignof(V) * alignof(V);
    return writable<(Index::block_bytes() - sizeof(Entry) + key_bytes) % 16>(value);
  } else {
    return writable<0>(value);
  }
}

/// Returns `first` for read-only access. If T has a `mutable` member, the elements can still change, so they are saved
/// in the undo log.
template <class T>
const T* readable(const T* first, [[maybe_unused]] std::size_t count = 1) {
  if constexpr (has_mutable_member<T>()) {
    Arena::current().preserve(first, count * sizeof(T));
    note_padding(first, count);
  }
  return first;
}

/// Saves two objects in the undo log and swaps them.
template <class T>
void swap_saved(const T& first, const T& second) {
  T &a = const_cast<T&>(first), &b = const_cast<T&>(second);
  record_write(&a);
  record_write(&b);
  std::swap(a, b);
  clear_padding_of(a);
  clear_padding_of(b);
}

/// Frees the contents of a container by calling `Free{}(container)`. If that could fill the undo log, the call is made
/// at commit instead, on a bytewise copy of `container`. `element_bytes` is the size of the elements to destroy.
template <class T, class Free>
void dispose(const T& container, std::uint64_t element_bytes, Free) noexcept {
  static_assert(sizeof(T) <= Arena::max_disposed_bytes);
  if (element_bytes == 0 || !Arena::current().should_defer_disposal(element_bytes)) return Free{}(container);
  Arena::current().dispose_at_commit(std::as_bytes(std::span(&container, 1)),
                                     [](const void* copy) { Free{}(*static_cast<const T*>(copy)); });
}

/// Returns true if a large array is at most an eighth full. Its container then frees it if it is empty, and otherwise
/// calls Arena::note_spare_capacity().
template <class T>
[[nodiscard]] constexpr bool is_mostly_spare(std::uint32_t size, std::uint32_t capacity) {
  return capacity > Arena::min_reclaimed_bytes / sizeof(T) && size <= capacity / 8;
}

/// Rounds an element count up so that it fills the allocator's block size. Throws TrapError at 4 GiB or more.
template <class T>
[[nodiscard]] std::uint32_t fitting_capacity(std::uint64_t wanted) {
  if (wanted > UINT32_MAX / sizeof(T)) trap_oversized_block();
  const std::uint64_t bytes = wanted * sizeof(T);
  const std::uint64_t whole = block_bytes_for(std::max(static_cast<std::uint32_t>(bytes), 1U)) / sizeof(T);
  return static_cast<std::uint32_t>(whole * sizeof(T) > UINT32_MAX ? wanted : whole);
}

/// Returns the new capacity when `needed` exceeds `capacity`.
template <class T>
[[nodiscard]] std::uint32_t grown_capacity(std::uint32_t capacity, std::uint64_t needed) {
  constexpr std::uint64_t first_elements = sizeof(T) < 64 ? 64 / sizeof(T) : 1;
  return fitting_capacity<T>(std::max({needed, std::uint64_t{capacity} * 2, first_elements}));
}

// Moves elements bytewise, which is safe because they hold arena offsets, not pointers. The ranges may overlap.
template <class T>
void relocate(T* to, T* from, std::size_t count) {
  before_raw_access(from, count * sizeof(T));
  std::memmove(static_cast<void*>(to), static_cast<const void*>(from), count * sizeof(T));
}

template <class T>
void zero(T* first, std::size_t count) {
  std::memset(static_cast<void*>(first), 0, count * sizeof(T));
}

/// Zeroes the storage of removed elements and notifies the WriteObserver, so that it can detect later writes to them.
/// If there is an observer, also calls `invalidate_references()`, which may move the storage.
template <class T>
void vacate(T* first, std::size_t count, const auto& invalidate_references) {
  zero(first, count);
  if (Arena::current().is_observed()) [[unlikely]] {
    Arena::current_unchecked().notify(WriteEvent::release, first, count * sizeof(T));
    invalidate_references();
  }
}

/// Runs the elements' destructors without zeroing their storage.
template <class T>
void destroy(T* first, std::size_t count) noexcept {
  if constexpr (!std::is_trivially_destructible_v<T>) std::destroy_n(first, count);
}

/// The constructor of a library's value type often leaves its fields uninitialised, as in Eigen and Box2D. A call
/// before and after a construction in zeroed memory makes the compiler write those zeros, and read them afterwards.
template <class T>
[[gnu::always_inline]] inline void keep_zeros([[maybe_unused]] void* object) {
  if constexpr (has_declared_part<T>()) asm volatile("" : : "r"(object) : "memory");
}

/// Constructs a T in zeroed memory. The fields that its constructor skips stay zero.
template <class T, class... Args>
[[gnu::always_inline]] inline T* construct_in_zeros(void* zeros, Args&&... args) {
  keep_zeros<T>(zeros);
  T* const object = ::new (zeros) T(std::forward<Args>(args)...);
  keep_zeros<T>(zeros);
  return object;
}

/// Returns T(args...). The fields that its constructor skips are zero.
template <class T, class... Args>
[[nodiscard, gnu::always_inline]] inline T make_element(Args&&... args) {
  if constexpr (has_declared_part<T>()) {
    alignas(T) std::byte zeros[sizeof(T)] = {};
    T* const object = construct_in_zeros<T>(zeros, std::forward<Args>(args)...);
    T result(std::move(*object));
    destroy(object, 1);
    return result;
  } else {
    return T(std::forward<Args>(args)...);
  }
}

/// Returns a deep copy, using clone() for containers.
template <class T>
[[nodiscard]] T clone_of(const T& value) {
  if constexpr (std::is_copy_constructible_v<T>) {
    return value;
  } else if constexpr (requires { value.clone(); }) {
    return value.clone();
  } else {
    return with_fields(value, [](const auto&... fields) { return T{clone_of(fields)...}; });
  }
}

}  // namespace lockstep::detail
