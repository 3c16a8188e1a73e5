// SPDX-License-Identifier: Apache-2.0
#pragma once

/// LOCKSTEP_FIELDS makes a value type with constructors, unions, base classes or private members valid actor state.
/// Containers, tools and upgrades then treat it as a struct with the listed fields. See docs/reference/libraries.md.
///
///     LOCKSTEP_FIELDS(glm::vec2, x, y);
///     LOCKSTEP_FIELDS(Eigen::Vector3f, x(), y(), z());

#include <array>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <type_traits>
#include <utility>

#include "lockstep/detail/persistent.hpp"

/// Lists the fields of `Type` in the order of their addresses. Each is a public member, or a call that returns one.
/// Write it in the global namespace, before `Type` is used as state. A type name with a comma needs an alias.
///
/// A list that omits a field does not compile. A list in the wrong order, or with a call that computes its result,
/// stops the program before main().
#define LOCKSTEP_FIELDS(Type, ...)                                                                                    \
  template <>                                                                                                         \
  struct lockstep::detail::DeclaredFields<Type> {                                                                     \
    static constexpr const char* texts[] = {LOCKSTEP_EACH(LOCKSTEP_FIELD_TEXT, __VA_ARGS__)};                         \
    static auto read(auto& object, const auto& use) { return use(LOCKSTEP_EACH(LOCKSTEP_FIELD_VALUE, __VA_ARGS__)); } \
  };                                                                                                                  \
  template <>                                                                                                         \
  inline const lockstep::detail::DeclarationCheck<Type> lockstep::detail::declaration_check<Type> {                   \
    #Type                                                                                                             \
  }

// LOCKSTEP_EACH(f, a, b) is `f(a), f(b)`, for at least max_fields arguments. See David Mazieres, "Recursive macros with
// C++20 __VA_OPT__".
#define LOCKSTEP_EACH(f, ...) LOCKSTEP_RESCAN(LOCKSTEP_RESCAN(LOCKSTEP_RESCAN(LOCKSTEP_EACH_STEP(f, __VA_ARGS__))))
#define LOCKSTEP_EACH_STEP(f, first, ...) f(first) __VA_OPT__(, LOCKSTEP_EACH_NEXT LOCKSTEP_PARENS(f, __VA_ARGS__))
#define LOCKSTEP_EACH_NEXT() LOCKSTEP_EACH_STEP
#define LOCKSTEP_PARENS ()
#define LOCKSTEP_RESCAN(...) LOCKSTEP_RESCAN_3(LOCKSTEP_RESCAN_3(LOCKSTEP_RESCAN_3(__VA_ARGS__)))
#define LOCKSTEP_RESCAN_3(...) LOCKSTEP_RESCAN_1(LOCKSTEP_RESCAN_1(LOCKSTEP_RESCAN_1(__VA_ARGS__)))
#define LOCKSTEP_RESCAN_1(...) __VA_ARGS__
#define LOCKSTEP_FIELD_TEXT(field) #field
#define LOCKSTEP_FIELD_VALUE(field) object.field

namespace lockstep::detail {

/// Returns true if `field` is the object at `expected`. If an accessor has returned a copy, compares the bytes instead.
template <class Field>
bool is_stored_at(Field&& field, const std::byte* expected) {
  const void* const bytes = __builtin_addressof(field);
  return std::is_reference_v<Field> ? bytes == expected : std::memcmp(bytes, expected, sizeof field) == 0;
}

/// Returns true if entry `index` of the declaration reads the bytes at field_offsets<T>[index]. It does so in an object
/// in which only those bytes are not zero.
template <class T, class Field>
bool is_declared_in_place(std::size_t index) {
  T object{};
  auto* const bytes = reinterpret_cast<std::byte*>(__builtin_addressof(object));
  std::byte* const expected = bytes + field_offsets<T>[index];
  std::memset(bytes, 0, sizeof(T));
  std::memset(expected, std::is_arithmetic_v<Field> && !std::is_same_v<Field, bool> ? 0xC5 : 1, sizeof(Field));
  return DeclaredFields<T>::read(object, [&]<class... Fields>(Fields&&... fields) {
    std::size_t at = 0;
    return ((at++ == index && is_stored_at(std::forward<Fields>(fields), expected)) || ...);
  });
}

/// Exits unless the declaration of T matches its layout. The compiler cannot check that, because few accessors are
/// constexpr.
template <class T>
class DeclarationCheck {
 public:
  explicit DeclarationCheck([[maybe_unused]] const char* type) noexcept {
    if constexpr (check_state<T>()) check_fields(type, FieldTypes<T>{});
  }

 private:
  template <class... Fields>
  static void check_fields(const char* type, TypeList<Fields...>) {
    const std::array checks{&is_declared_in_place<T, Fields>...};
    for (std::size_t index = 0; index < checks.size(); ++index) {
      if (checks[index](index)) continue;
      std::fprintf(stderr,
                   "error: LOCKSTEP_FIELDS(%s) lists %s, which is not the field at byte %zu; list each stored field "
                   "once, in the order of the type's definition\n",
                   type, DeclaredFields<T>::texts[index], field_offsets<T>[index]);
      std::_Exit(EXIT_FAILURE);
    }
  }
};

template <class T>
inline const DeclarationCheck<T> declaration_check{""};

}  // namespace lockstep::detail
