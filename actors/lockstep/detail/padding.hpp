// SPDX-License-Identifier: Apache-2.0
#pragma once
/// The padding of actor state must be zero when it is hashed, but a compiler may write anything to it, as in a struct
/// assignment. The SDK therefore clears the padding of every object that a handler could write, when it returns.
/// The sign and payload of a NaN are treated as padding too. Types without padding or floats cost nothing.

#include <algorithm>
#include <cstring>
#include <memory>

#include "lockstep/detail/canonical_nan.hpp"
#include "lockstep/detail/invalidation.hpp"
#include "lockstep/detail/persistent.hpp"

namespace lockstep::detail {

template <class T>
consteval bool find_padding();

/// True if T, or anything stored inline in T, has bytes that belong to no field.
template <class T>
inline constexpr bool has_padding = find_padding<std::remove_cv_t<T>>();

template <class... Parts>
consteval bool any_has_padding(TypeList<Parts...>) {
  return (has_padding<Parts> || ...);
}

template <class T>
consteval bool find_padding() {
  if constexpr (Container<T>) {
    if constexpr (stores_inline<T>) return any_has_padding(parts_of<T>());
  } else if constexpr (ClassOrUnion<T> && own_fault<T>() == StateFault::none) {
    return sum_of_sizes(FieldTypes<T>{}) != sizeof(T) || any_has_padding(FieldTypes<T>{});
  }
  return false;
}

template <class T>
consteval bool find_floats();

/// True if T is a float or a double, or stores one inline.
template <class T>
inline constexpr bool has_floats = find_floats<std::remove_cv_t<T>>();

template <class... Parts>
consteval bool any_has_floats(TypeList<Parts...>) {
  return (has_floats<Parts> || ...);
}

template <class T>
consteval bool find_floats() {
  if constexpr (Container<T>) {
    constexpr std::string_view kind = ContainerTraits<T>::kind;
    if constexpr (stores_inline<T> || kind == "duration" || kind == "time_point") return any_has_floats(parts_of<T>());
  } else if constexpr (ClassOrUnion<T> && own_fault<T>() == StateFault::none) {
    return any_has_floats(FieldTypes<T>{});
  }
  return is_one_of<T, float, double>;
}

/// Calls `visit(Real{}, offset)` for each float or double that is stored inline in a T at `offset`.
template <class T, class Visit>
void for_each_float([[maybe_unused]] const Visit& visit, [[maybe_unused]] std::size_t offset = 0) {
  if constexpr (std::is_floating_point_v<T>) {
    visit(T{}, offset);
  } else if constexpr (has_floats<T> && Container<T>) {
    [&]<class Element>(TypeList<Element>) {
      constexpr std::size_t count = ContainerTraits<T>::kind == "array" ? ContainerTraits<T>::parameter : 1;
      for (std::size_t i = 0; i != count; ++i)
        for_each_float<std::remove_cv_t<Element>>(visit, offset + i * sizeof(Element));
    }(parts_of<T>());
  } else if constexpr (has_floats<T>) {
    [&]<class... Fields, std::size_t... Index>(TypeList<Fields...>, std::index_sequence<Index...>) {
      (for_each_float<std::remove_cv_t<Fields>>(visit, offset + field_offsets<T>[Index]), ...);
    }(FieldTypes<T>{}, std::make_index_sequence<FieldTypes<T>::size>{});
  }
}

/// True if clear_padding() can change a T.
template <class T>
inline constexpr bool needs_clearing = has_padding<T> || has_floats<T>;

/// Zeroes the padding of `count` consecutive objects of type T, and makes their NaNs canonical.
template <class T>
void clear_padding(std::byte* first, std::size_t count);

template <class T, class... Fields, std::size_t... Index>
void clear_gaps(std::byte* object, TypeList<Fields...>, std::index_sequence<Index...>) {
  constexpr auto offsets = field_offsets<T>;
  std::memset(object, 0, offsets[0]);  // All of an empty struct.
  (std::memset(object + offsets[Index] + sizeof(Fields), 0, offsets[Index + 1] - offsets[Index] - sizeof(Fields)), ...);
  (clear_padding<std::remove_cv_t<Fields>>(object + offsets[Index], 1), ...);
}

template <class Outer, class Element>
void clear_elements(std::byte* object, TypeList<Element>) {
  clear_padding<std::remove_cv_t<Element>>(object, std::max<std::size_t>(ContainerTraits<Outer>::parameter, 1));
}

template <class T>
void clear_padding([[maybe_unused]] std::byte* first, [[maybe_unused]] std::size_t count) {
  if constexpr (needs_clearing<T>) before_raw_access(first, count * sizeof(T));

  if constexpr (has_padding<T>) {
    for (; count != 0; --count, first += sizeof(T)) {
      if constexpr (Container<T>) {
        clear_elements<T>(first, parts_of<T>());
      } else {
        clear_gaps<T>(first, FieldTypes<T>{}, std::make_index_sequence<field_count<T>>{});
      }
    }
  } else if constexpr (has_floats<T>) {
    const auto clear = [first]<class Real>(Real, std::size_t offset) { canonicalise_nan<Real>(first + offset); };
    for (std::size_t i = 0; i != count; ++i) for_each_float<std::remove_cv_t<T>>(clear, i * sizeof(T));
  }
}

template <class T>
void clear_padding_of(T& object) {
  if constexpr (needs_clearing<T>) clear_padding<T>(reinterpret_cast<std::byte*>(std::addressof(object)), 1);
}

}  // namespace lockstep::detail
