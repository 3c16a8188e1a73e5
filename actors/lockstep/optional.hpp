// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Optional replaces std::optional in actor state, which is hashed as raw bytes. It has no undefined bytes and is all
/// zero when empty. The value is stored inline. Use it only inside a handler. It is move-only; call clone() to copy it.

#include <initializer_list>
#include <optional>

#include "lockstep/detail/compile_error.hpp"
#include "lockstep/detail/elements.hpp"

namespace lockstep {

/// Replaces std::optional in actor state. Access to an absent value traps with TrapKind::misuse.
template <class T>
class Optional {
 public:
  using value_type = T;

  Optional() = default;
  explicit Optional(T value) { emplace(std::move(value)); }
  Optional(Optional&& other) noexcept { take(other); }
  Optional& operator=(Optional&& other) noexcept {
    Optional taken(std::move(other));  // `other` may be this Optional or a part of its value.
    reset();
    take(taken);
    if (!has_value()) poison_storage();
    return *this;
  }
  Optional& operator=(T value) {
    emplace(std::move(value));
    return *this;
  }
  /// Makes `optional = {}` remove the value, as in std::optional. Without this overload, `{}` would assign a zero T.
  Optional& operator=(std::initializer_list<std::nullopt_t>) noexcept {
    reset();
    return *this;
  }
  LOCKSTEP_DELETE_COPY(Optional);
  Optional& operator=(const Optional&) = delete;
  ~Optional() {
    static_assert(check_element<T>());
    detail::before_raw_access(storage_, sizeof storage_);
    if (has_value()) detail::destroy(object(), 1);
  }

  [[nodiscard]] Optional clone() const { return has_value() ? Optional(detail::clone_of(**this)) : Optional(); }

  [[nodiscard]] bool has_value() const { return engaged_[0] != 0; }
  explicit operator bool() const { return has_value(); }

  /// Traps if there is no value.
  [[nodiscard]] T& operator*() { return *checked(); }
  [[nodiscard]] const T& operator*() const { return *const_cast<Optional*>(this)->checked(); }
  [[nodiscard]] T* operator->() { return checked(); }
  [[nodiscard]] const T* operator->() const { return const_cast<Optional*>(this)->checked(); }
  /// Traps with TrapKind::misuse if there is no value. It does not throw std::bad_optional_access.
  [[nodiscard]] T& value() { return **this; }
  [[nodiscard]] const T& value() const { return **this; }
  /// Returns a deep copy of the value, or `fallback` if there is none.
  [[nodiscard]] T value_or(T fallback) const { return has_value() ? detail::clone_of(**this) : std::move(fallback); }

  template <class... Args>
  T& emplace(Args&&... args) {
    T value = detail::make_element<T>(std::forward<Args>(args)...);
    reset();
    detail::before_raw_access(storage_, sizeof storage_);
    T* const result = ::new (static_cast<void*>(storage_)) T(std::move(value));
    engaged_[0] = 1;
    return *result;
  }
  void reset() noexcept {
    if (!has_value()) return;
    detail::destroy(object(), 1);
    std::memset(storage_, 0, sizeof storage_);
    engaged_[0] = 0;
    poison_storage();
  }

  friend bool operator==(const Optional& a, const Optional& b) {
    return a.has_value() == b.has_value() && (!a.has_value() || *a == *b);
  }

 private:
  [[nodiscard]] T* object() { return reinterpret_cast<T*>(storage_); }
  [[nodiscard]] T* checked() {
    detail::require(has_value(), "Optional has no value");
    return object();
  }
  [[gnu::always_inline]] void poison_storage() noexcept {
    if constexpr (detail::is_test_build) detail::quarantine::poison(storage_, sizeof storage_);
  }
  void take(Optional& other) noexcept {
    detail::before_raw_access(storage_, sizeof storage_);
    detail::before_raw_access(other.storage_, sizeof storage_);
    std::memcpy(storage_, other.storage_, sizeof storage_);
    std::memset(other.storage_, 0, sizeof other.storage_);
    std::swap(engaged_[0], other.engaged_[0]);
  }

  alignas(T) std::byte storage_[sizeof(T)] = {};
  std::uint8_t engaged_[alignof(T)] = {};  // Byte 0 is nonzero if there is a value. The other bytes replace padding.
};
static_assert(sizeof(Optional<std::uint64_t>) == 16 && sizeof(Optional<std::uint8_t>) == 2);

template <class T>
struct ContainerTraits<Optional<T>> {
  static constexpr std::string_view kind = "optional/1";
  static constexpr std::uint64_t parameter = 0;
  using Elements = TypeList<T>;
};

}  // namespace lockstep
