// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Compile-time checks of actor state types. State is hashed and snapshotted as raw bytes, so its representation must
/// be deterministic. Numbers, enums, bool, fixed arrays, lockstep containers and aggregates of these qualify.
/// So does a type with a LOCKSTEP_FIELDS declaration. `check_state<T>()` enforces the rules.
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

#include "lockstep/detail/compile_error.hpp"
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
  extended_number,
  plain_char,
  pointer,
  smart_pointer,
  view,
  reference,
  no_default,
  virtual_function,
  std_container,
  std_optional,
  std_variant,
  std_tuple,
  synchronisation,
  owning_class,
  opaque_class,
  base_class,
  union_type,
  anonymous_member,
  too_many_fields,
  bit_field,
  alignment,
  declared_resource,
  undeclared_bytes,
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
  } else if constexpr (std::is_same_v<T, long double>) {
    return StateFault::long_double;
  } else if constexpr (std::is_same_v<T, char> || std::is_same_v<T, wchar_t>) {
    return StateFault::plain_char;
  } else if constexpr (std::is_pointer_v<T> || std::is_member_pointer_v<T> || std::is_null_pointer_v<T>) {
    return StateFault::pointer;
  } else {
    constexpr bool is_portable = std::is_integral_v<T> || is_one_of<T, Int128, UInt128, float, double>;
    return is_portable ? StateFault::none : StateFault::extended_number;
  }
}

/// Classifies a class with constructors or private fields by its interface, which also finds the equivalents of the
/// standard types in other libraries.
template <class T>
consteval StateFault opaque_fault() {
  constexpr bool has_destructor = !std::is_trivially_destructible_v<T>;
  if (requires(T& object) { object.remove_prefix(1); } || requires(T& object) { object.subspan(1); })
    return StateFault::view;
  if (requires(T& object) {
        typename T::element_type;
        object.reset();
      })
    return StateFault::smart_pointer;
  if (requires { typename T::iterator_category; }) return StateFault::pointer;
  if (!std::is_same_v<std::unwrap_reference_t<T>, T>) return StateFault::reference;
  if (requires(T& object) { object.valueless_by_exception(); } || requires { typename T::unexpected_type; })
    return StateFault::std_variant;
  if (requires(T& object) {
        typename T::value_type;
        object.has_value();
      })
    return StateFault::std_optional;
  if (requires { std::tuple_size<T>::value; }) return StateFault::std_tuple;
  if (requires(T& object) { object.try_lock(); } || requires(T& object) { object.notify_all(); })
    return StateFault::synchronisation;
  if (!has_destructor) return StateFault::opaque_class;
  return requires { typename T::value_type; } ? StateFault::std_container : StateFault::owning_class;
}

/// If this is false, the compiler has also reported why the structured binding failed.
template <class T>
concept Decomposes = requires(T& object, ListValues& list) { bind_fields<field_count<T>>(object, list); };

template <class T>
consteval StateFault aggregate_fault() {
  if constexpr (HasBase<T>) {
    return StateFault::base_class;
  } else if constexpr (!BraceDefault<T>) {
    return std::is_move_assignable_v<T> || std::is_standard_layout_v<T> ? StateFault::no_default
                                                                        : StateFault::reference;
  } else if constexpr (field_count<T> > max_fields) {
    return StateFault::too_many_fields;
  } else if constexpr (!Decomposes<T>) {
    return StateFault::anonymous_member;
  } else if constexpr (!HasAddressableFields<T>) {
    return std::is_move_assignable_v<T> || std::is_standard_layout_v<T> ? StateFault::bit_field : StateFault::reference;
  } else {
    return StateFault::none;
  }
}

template <class T, class... Fields>
consteval StateFault declared_fault(TypeList<Fields...>) {
  if constexpr (!std::is_trivially_destructible_v<T> || !std::is_copy_constructible_v<T>) {
    return StateFault::declared_resource;
  } else if constexpr (!BraceDefault<T>) {
    return StateFault::no_default;
  } else if constexpr (sizeof...(Fields) > max_fields) {
    return StateFault::too_many_fields;
  } else if constexpr (declared_offsets<T>.back() != sizeof(T) || ((alignof(Fields) > alignof(T)) || ...)) {
    return StateFault::undeclared_bytes;
  } else if constexpr ((sizeof(Fields) + ...) != sizeof(T)) {
    // A gap is zeroed as padding, so the compiler must confirm that no member is in it.
    return Decomposes<T> ? StateFault::none : StateFault::undeclared_bytes;
  } else {
    return StateFault::none;
  }
}

template <class T>
consteval StateFault class_fault() {
  if constexpr (std::is_polymorphic_v<T>) {
    return StateFault::virtual_function;
  } else if constexpr (!HasDeclaredFields<T> && std::is_union_v<T>) {
    return StateFault::union_type;
  } else if constexpr (!HasDeclaredFields<T> && !std::is_aggregate_v<T>) {
    return opaque_fault<T>();
  } else if constexpr (alignof(T) > 16) {
    return StateFault::alignment;
  } else if constexpr (HasDeclaredFields<T>) {
    return declared_fault<T>(DeclaredTypes<T>{});
  } else {
    return aggregate_fault<T>();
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
  } else if constexpr (ClassOrUnion<Value>) {
    return class_fault<Value>();
  } else {
    return scalar_fault<Value>();
  }
}

template <class T>
consteval auto parts_of() {
  if constexpr (Container<T>) {
    return typename ContainerTraits<T>::Elements{};
  } else if constexpr (ClassOrUnion<T>) {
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

/// Returns true if T, or anything stored inline in T, has a LOCKSTEP_FIELDS declaration.
template <class T>
consteval bool has_declared_part();

template <class... Parts>
consteval bool any_has_declared_part(TypeList<Parts...>) {
  return (has_declared_part<std::remove_cv_t<Parts>>() || ...);
}

template <class T>
consteval bool has_declared_part() {
  if constexpr (Container<T>) {
    if constexpr (stores_inline<T>) return any_has_declared_part(parts_of<T>());
  } else if constexpr (own_fault<T>() == StateFault::none) {
    return HasDeclaredFields<T> || any_has_declared_part(parts_of<T>());
  }
  return false;
}

/// A state type that a copy of its bytes duplicates. A declared type qualifies even if it has a copy constructor.
template <class T>
concept BytewiseCopyable =
    std::is_trivially_copyable_v<T> || (std::is_trivially_destructible_v<T> && has_declared_part<T>());

}  // namespace detail

/// A type that is valid actor state.
template <class T>
concept Persistent = detail::fault_of<T>() == StateFault::none;

namespace detail {

/// Returns the rest of a sentence whose subject is the faulty field or type.
constexpr std::string_view explanation_of(StateFault fault) {
  switch (fault) {
    case StateFault::long_double:
      return "contains a long double, whose size, padding and results differ between machines; use lockstep::Fixed or "
             "double";
    case StateFault::plain_char:
      return "contains a plain char or wchar_t, whose sign or size differs between machines; use std::int8_t or "
             "std::uint8_t for numbers and lockstep::String or FixedString for text";
    case StateFault::extended_number:
      return "contains a SIMD vector or a number type that only some compilers have; use float, double, an integer or "
             "a lockstep::Array of them";
    case StateFault::pointer:
      return "contains a pointer, but addresses differ between replicas; store a key, an index or a lockstep::Pool "
             "handle instead, or keep the object that has the pointer in a lockstep::Hosted<T>";
    case StateFault::smart_pointer:
      return "contains a smart pointer, whose object is outside the arena; use lockstep::Optional or a lockstep::Pool "
             "handle, or keep the object in a lockstep::Hosted<T>";
    case StateFault::view:
      return "contains a string_view or a span, which holds an address; copy the data into a lockstep::String or "
             "Vector";
    case StateFault::reference:
      return "contains a reference, but addresses differ between replicas; store a key, an index or a lockstep::Pool "
             "handle instead";
    case StateFault::no_default:
      return "contains a class without a default constructor; add one and list the fields with LOCKSTEP_FIELDS, store "
             "the values in a plain struct, or keep the object in a lockstep::Hosted<T>";
    case StateFault::virtual_function:
      return "has virtual functions, which add a vtable pointer; use an enum field and a switch, or keep the object in "
             "a lockstep::Hosted<T>";
    case StateFault::std_container:
      return "contains a std container, a std::string or a similar class, which allocates outside the arena; use "
             "lockstep::Vector, String, Map, HashMap, Set, Table, Ring or Pool, or keep the object that has it in a "
             "lockstep::Hosted<T>";
    case StateFault::std_optional:
      return "contains a std::optional or a similar class, whose bytes are undefined while it is empty; use "
             "lockstep::Optional";
    case StateFault::std_variant:
      return "contains a std::variant or a std::expected, whose unused bytes are undefined; use a lockstep::Optional "
             "for each alternative";
    case StateFault::std_tuple:
      return "contains a std::pair or a std::tuple, whose layout depends on the standard library; use a struct with "
             "named fields";
    case StateFault::synchronisation:
      return "contains an atomic or a lock, but only one thread at a time runs an actor; use a plain value, and remove "
             "the lock";
    case StateFault::owning_class:
      return "contains a class that is not an aggregate and has a destructor, so it may own memory outside the arena; "
             "keep it in a lockstep::Hosted<T>, or make it a plain aggregate, without constructors and private fields";
    case StateFault::opaque_class:
      return "contains a class with constructors or private fields, which cannot be inspected; list its fields with "
             "LOCKSTEP_FIELDS(Type, a, b), make it a plain aggregate, or keep it in a lockstep::Hosted<T>";
    case StateFault::base_class:
      return "has a base class, so its fields cannot be inspected; make the base a field, or list all fields of a "
             "value type with LOCKSTEP_FIELDS(Type, a, b)";
    case StateFault::union_type:
      return "contains a union, whose unused bytes make the state hash nondeterministic; use an enum and separate "
             "fields, or list members that fill it with LOCKSTEP_FIELDS(Type, a, b)";
    case StateFault::anonymous_member:
      return "contains a struct whose fields cannot be counted, as with an anonymous union or a reference; use "
             "separate fields that hold values, or list members that fill it with LOCKSTEP_FIELDS(Type, a, b)";
    case StateFault::too_many_fields:
      return "has more than 32 fields in one struct (or long C arrays); group them into nested structs and use "
             "lockstep::Array for fixed arrays";
    case StateFault::bit_field:
      return "contains a bit-field or a packed struct, or uses [[no_unique_address]]; use whole integers or bool, and "
             "remove the attribute";
    case StateFault::alignment:
      return "requires more than the arena's 16-byte alignment; remove the alignas, use the library's unaligned type, "
             "or keep the object in a lockstep::Hosted<T>";
    case StateFault::declared_resource:
      return "has a LOCKSTEP_FIELDS type that has a destructor or cannot be copied, so it is not a plain value; keep "
             "it in a lockstep::Hosted<T>";
    case StateFault::undeclared_bytes:
      return "has a LOCKSTEP_FIELDS list that does not account for the bytes of its type; list each stored field once, "
             "in order; a type that is packed, or has both padding and hidden members, needs a plain struct or a "
             "lockstep::Hosted<T>";
    case StateFault::none:
      break;
  }
  return "";
}

/// The subjects of an error about state. See compile_error().
template <StateFault fault>
struct FaultSubject {
  static constexpr void write_subject(ErrorText& text) { text << explanation_of(fault); }
};
template <class Root>
struct TypeSubject {
  static constexpr void write_subject(ErrorText& text) {
    text << "the state type ";
    detail::write_subject<Root>(text);
  }
};
template <class Root, class Owner, std::size_t Index>
struct FieldSubject {
  static constexpr void write_subject(ErrorText& text) {
    text << "the field ";
    detail::write_subject<Owner>(text);
    text << "::" << field_name<Owner, Index>;
    if (std::is_same_v<Root, Owner>) return;

    text << " in ";
    detail::write_subject<Root>(text);
  }
};

/// Checks one field or element type of `Root`. `Place` is the subject that names the innermost enclosing field.
template <class Root, class Place, class T, class... Seen>
consteval bool check_part();

template <class Root, class Place, class Owner, class... Seen, class... Parts, std::size_t... Index>
consteval bool check_parts(TypeList<Parts...>, std::index_sequence<Index...>) {
  if constexpr (Container<Owner>) {
    return (check_part<Root, Place, std::remove_cv_t<Parts>, Owner, Seen...>() && ... && true);
  } else {
    return (check_part<Root, FieldSubject<Root, Owner, Index>, std::remove_cv_t<Parts>, Owner, Seen...>() && ... &&
            true);
  }
}

template <class Root, class Place, class T, class... Seen>
consteval bool check_part() {
  if constexpr (IsStream<T> && (Container<Seen> || ...))
    compile_error<"{0} has a stream inside a container; make it a field of the actor, or use one actor per stream",
                  Place>();
  if constexpr (IsHosted<T> && (Container<Seen> || ...))
    compile_error<
        "{0} has a Hosted inside a container or a saved form; use one actor for each object, or host one class that "
        "contains them all",
        Place>();

  constexpr StateFault own = own_fault<T>();
  if constexpr (is_one_of<T, Seen...>) {
    return true;
  } else if constexpr (own != StateFault::none) {
    compile_error<"{0} {1}", Place, FaultSubject<own>>();
    return false;
  } else {
    constexpr auto parts = parts_of<T>();
    return check_parts<Root, Place, T, Seen...>(parts, std::make_index_sequence<parts.size>{});
  }
}

}  // namespace detail

/// Fails to compile, with an explanation, unless T is valid actor state.
template <class T>
consteval bool check_state() {
  return detail::check_part<T, detail::TypeSubject<T>, T>();
}

/// Fails to compile unless a container can hold T.
template <class T>
consteval bool check_element() {
  detail::check_part<T, detail::TypeSubject<T>, T>();
  return true;  // check_part() has already reported any fault, so avoid a second error in the caller.
}

}  // namespace lockstep
