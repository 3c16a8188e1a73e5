// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Compile-time checks of actor state types. State is hashed and snapshotted as raw bytes, so its representation must
/// be deterministic. Numbers, enums, bool, fixed arrays, lockstep containers and aggregates of these qualify.
/// `check_state<T>()` enforces the rules.
///
/// The checks cannot detect an address that is stored in an integer. That mistake shows up as a hash mismatch when the
/// journal is replayed with the arenas at different addresses.

#include <array>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <string_view>
#include <type_traits>
#include <utility>

#include "lockstep/detail/compiler_options.hpp"
#include "lockstep/detail/fields.hpp"

namespace lockstep {

__extension__ using Int128 = __int128;
__extension__ using UInt128 = unsigned __int128;

/// Has no effect. It lets the source of a program for version 0.4.0 compile.
template <class T>
[[deprecated("float and double are ordinary state; delete this line")]] inline constexpr bool allow_floating_point =
    true;

/// Describes a container that may be used in actor state. Each container specialises it with `kind` (its name and
/// layout version), `parameter` (its numeric template argument, if any) and `Elements` (its element types).
template <class T>
struct ContainerTraits;

template <class T>
concept Container = requires { ContainerTraits<T>::kind; };

template <class T, std::size_t N>
struct ContainerTraits<T[N]> {
  static constexpr std::string_view kind = "array";
  static constexpr std::uint64_t parameter = N;
  using Elements = TypeList<T>;
};
template <class T, std::size_t N>
struct ContainerTraits<std::array<T, N>> : ContainerTraits<T[N]> {};

template <class Rep, class Period>
struct ContainerTraits<std::chrono::duration<Rep, Period>> {
  static constexpr std::string_view kind = "duration";
  static constexpr std::uint64_t parameter =
      (static_cast<std::uint64_t>(Period::num) << 32) + static_cast<std::uint64_t>(Period::den);
  using Elements = TypeList<Rep>;
};
template <class Clock, class Duration>
struct ContainerTraits<std::chrono::time_point<Clock, Duration>> {
  static constexpr std::string_view kind = "time_point";
  static constexpr std::uint64_t parameter = 0;
  using Elements = TypeList<Duration>;
};

/// The reason a type is not valid actor state.
enum class StateFault {
  none,
  long_double,
  plain_char,
  pointer,
  reference,
  virtual_function,
  std_container,
  opaque_class,
  base_class,
  union_type,
  too_many_fields,
  bit_field,
  alignment,
};

namespace detail {

template <class T>
concept IsStream = Container<T> && requires { T::retention; };

template <class T>
concept IsHosted = Container<T> && ContainerTraits<T>::kind == "hosted";

/// True if the elements of the container T are part of its own bytes.
template <Container T>
inline constexpr bool stores_inline =
    ContainerTraits<T>::kind == "array" || ContainerTraits<T>::kind.starts_with("optional") || IsHosted<T>;

template <class T, class... Seen>
inline constexpr bool is_one_of = (std::is_same_v<T, Seen> || ...);

template <class... Fs>
consteval std::size_t sum_of_sizes(TypeList<Fs...>) {
  return (std::size_t{0} + ... + sizeof(Fs));
}

template <class T>
consteval StateFault scalar_fault() {
  if constexpr (std::is_enum_v<T>) {
    return scalar_fault<std::underlying_type_t<T>>();
  } else if constexpr (std::is_floating_point_v<T>) {
    return is_one_of<T, float, double> ? StateFault::none : StateFault::long_double;
  } else if constexpr (std::is_same_v<T, char> || std::is_same_v<T, wchar_t>) {
    return StateFault::plain_char;
  } else {
    return std::is_integral_v<T> || is_one_of<T, Int128, UInt128> ? StateFault::none : StateFault::pointer;
  }
}

template <class T>
consteval StateFault class_fault() {
  if constexpr (std::is_union_v<T>) {
    return StateFault::union_type;
  } else if constexpr (std::is_polymorphic_v<T>) {
    return StateFault::virtual_function;
  } else if constexpr (!std::is_aggregate_v<T>) {
    return requires { typename T::value_type; } ? StateFault::std_container : StateFault::opaque_class;
  } else if constexpr (!BraceDefault<T>) {
    return StateFault::reference;
  } else if constexpr (HasBase<T>) {
    return StateFault::base_class;
  } else if constexpr (alignof(T) > 16) {
    return StateFault::alignment;
  } else if constexpr (field_count<T> > max_fields) {
    return StateFault::too_many_fields;
  } else {
    return HasAddressableFields<T> ? StateFault::none : StateFault::bit_field;
  }
}

/// Checks T itself, without recursing into fields or elements.
template <class T>
consteval StateFault own_fault() {
  using Value = std::remove_cv_t<T>;
  if constexpr (std::is_reference_v<T>) {
    return StateFault::reference;
  } else if constexpr (Container<Value>) {
    return StateFault::none;
  } else if constexpr (std::is_class_v<Value> || std::is_union_v<Value>) {
    return class_fault<Value>();
  } else {
    return scalar_fault<Value>();
  }
}

template <class T>
consteval auto parts_of() {
  if constexpr (Container<T>) {
    return typename ContainerTraits<T>::Elements{};
  } else if constexpr (std::is_class_v<T>) {
    return FieldTypes<T>{};
  } else {
    return TypeList<>{};
  }
}

/// Returns the first reason why T is not valid actor state. `Seen` lists the enclosing types, to stop recursion.
template <class T, class... Seen>
consteval StateFault fault_of();

template <class... Seen, class... Parts>
consteval StateFault fault_of_parts(TypeList<Parts...>) {
  StateFault fault = StateFault::none;
  static_cast<void>(((fault = fault_of<std::remove_cv_t<Parts>, Seen...>(), fault == StateFault::none) && ... && true));
  return fault;
}

template <class T, class... Seen>
consteval StateFault fault_of() {
  constexpr StateFault own = own_fault<T>();
  if constexpr (is_one_of<T, Seen...>) {
    return StateFault::none;
  } else if constexpr (own != StateFault::none) {
    return own;
  } else {
    return fault_of_parts<T, Seen...>(parts_of<T>());
  }
}

/// Returns true if T, or anything stored inline in T, has a `mutable` member. Ignores container elements that are
/// allocated separately.
template <class T>
consteval bool has_mutable_member();

template <class... Parts>
consteval bool any_has_mutable_member(TypeList<Parts...>) {
  return (has_mutable_member<std::remove_cv_t<Parts>>() || ...);
}

template <class... Fields>
consteval bool are_const(TypeList<Fields...>) {
  return (std::is_const_v<Fields> && ...);
}

template <class T>
consteval bool has_mutable_member() {
  if constexpr (Container<T>) {
    if constexpr (stores_inline<T>) return any_has_mutable_member(parts_of<T>());
  } else if constexpr (std::is_class_v<T> && own_fault<T>() == StateFault::none) {
    return !are_const(FieldTypes<const T>{}) || any_has_mutable_member(parts_of<T>());
  }
  return false;
}

}  // namespace detail

/// A type that is valid actor state.
template <class T>
concept Persistent = detail::fault_of<T>() == StateFault::none;

namespace detail {

/// Fails to compile with the message for `Fault`. `T` is otherwise unused: it gives each faulty type its own
/// instantiation, so that the compiler reports them all.
template <class T, StateFault Fault>
consteval bool explain() {
  static_assert(Fault != StateFault::long_double,
                "lockstep: state contains a long double, whose size, padding and results differ between machines; use "
                "lockstep::Fixed or double");
  static_assert(Fault != StateFault::plain_char,
                "lockstep: state contains a plain char or wchar_t, whose sign or size differs between machines; use "
                "std::int8_t or std::uint8_t for numbers and lockstep::String or FixedString for text");
  static_assert(Fault != StateFault::pointer,
                "lockstep: state contains a pointer, but addresses differ between replicas; store a key, an index or a "
                "lockstep::Pool handle instead");
  static_assert(Fault != StateFault::reference,
                "lockstep: state contains a reference, or a field that is not default-constructible; store a key, an "
                "index or a lockstep::Pool handle instead");
  static_assert(Fault != StateFault::virtual_function,
                "lockstep: state has virtual functions, which add a vtable pointer; use an enum field and a switch");
  static_assert(Fault != StateFault::std_container,
                "lockstep: state contains a std container, which stores pointers and allocates outside the arena; use "
                "lockstep::Vector, String, Map, HashMap, Set, Table, Ring, Pool, Optional or Array");
  static_assert(Fault != StateFault::opaque_class,
                "lockstep: state contains a class with constructors or private fields, which cannot be inspected; make "
                "it a plain aggregate, or use a lockstep container");
  static_assert(Fault != StateFault::base_class,
                "lockstep: state has a base class, so its fields cannot be inspected; make the base a field");
  static_assert(Fault != StateFault::union_type,
                "lockstep: state contains a union, whose unused bytes make the state hash nondeterministic; use an "
                "enum and separate fields");
  static_assert(Fault != StateFault::too_many_fields,
                "lockstep: state has more than 32 fields in one struct (or long C arrays); group them into nested "
                "structs and use lockstep::Array for fixed arrays");
  static_assert(Fault != StateFault::bit_field,
                "lockstep: state contains a bit-field or a packed struct; use whole integers or bool");
  static_assert(Fault != StateFault::alignment,
                "lockstep: state requires more than the arena's 16-byte alignment; remove the alignas");
  return Fault == StateFault::none;
}

/// Checks one field or element type. `Owner` and `Index` identify it in the compiler's diagnostics.
template <class Owner, std::size_t Index, class T, class... Seen>
consteval bool check_part();

template <class Owner, class... Seen, class... Parts, std::size_t... Index>
consteval bool check_parts(TypeList<Parts...>, std::index_sequence<Index...>) {
  return (check_part<Owner, Index, std::remove_cv_t<Parts>, Seen...>() && ... && true);
}

template <class Owner, std::size_t Index, class T, class... Seen>
consteval bool check_part() {
  static_assert(!IsStream<T> || !(Container<Seen> || ...),
                "lockstep: a stream is inside a container; make it a field of the actor, or use one actor per stream");
  static_assert(!IsHosted<T> || !(Container<Seen> || ...),
                "lockstep: a Hosted is inside a container or a saved form; use one actor for each object, or host one "
                "class that contains them all");
  constexpr StateFault own = own_fault<T>();
  if constexpr (is_one_of<T, Seen...>) {
    return true;
  } else if constexpr (own != StateFault::none) {
    return explain<T, own>();
  } else {
    constexpr auto parts = parts_of<T>();
    return check_parts<T, T, Seen...>(parts, std::make_index_sequence<parts.size>{});
  }
}

}  // namespace detail

/// Fails to compile, with an explanation, unless T is valid actor state.
template <class T>
consteval bool check_state() {
  return detail::check_part<T, 0, T>();
}

/// Fails to compile unless a container can hold T.
template <class T>
consteval bool check_element() {
  detail::check_part<T, 0, T>();
  return true;  // check_part() has already reported any fault, so avoid a second error in the caller.
}

}  // namespace lockstep
