// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Compile-time reflection over an aggregate's fields, using the Boost.PFR technique: count the brace initialisers,
/// then apply structured bindings. Supports up to `max_fields` fields, without base classes or bit-fields. A C array is
/// one field, but each element counts towards `max_initialisers`; lockstep::Array avoids that limit. persistent.hpp
/// reports unsupported types. For a type with a LOCKSTEP_FIELDS declaration, all results come from that declaration.

#include <array>
#include <cstddef>
#include <iterator>
#include <string_view>
#include <type_traits>
#include <utility>

namespace lockstep {

inline constexpr std::size_t max_fields = 32;
inline constexpr std::size_t max_initialisers = 64;

template <class... Ts>
struct TypeList {
  static constexpr std::size_t size = sizeof...(Ts);
};

namespace detail {

/// LOCKSTEP_FIELDS specialises it with `texts`, the entries as written, and `read(object, use)`, which returns
/// `use(fields...)`.
template <class T>
struct DeclaredFields {};

template <class T>
concept HasDeclaredFields = requires { DeclaredFields<std::remove_cv_t<T>>::texts; };

/// A type that has fields, unless it is a container. A declared type can be a union.
template <class T>
concept ClassOrUnion = std::is_class_v<T> || std::is_union_v<T>;

/// Converts to any type. It is never evaluated, but a field's constexpr constructor template needs the definition.
struct AnyField {
  template <class T>
  operator T() const noexcept {
    std::unreachable();
  }
};

template <class Derived>
struct AnyBase {  // Converts only to a base class of Derived.
  template <class T>
    requires(std::is_base_of_v<T, Derived> && !std::is_same_v<T, Derived>)
  constexpr operator T() const noexcept;
};

template <std::size_t>
using AnyFieldAt = AnyField;

template <class T>
concept BraceDefault = requires { T{}; };

template <class T>
concept HasBase = requires { T{AnyBase<T>{}}; };

template <class T, std::size_t... I>
consteval bool takes_braces(std::index_sequence<I...>) {
  return requires { T{AnyFieldAt<I>{}...}; };
}

/// Returns the number of initialisers T accepts, counting each C array element. Stops at max_initialisers + 1.
template <class T, std::size_t N = 0>
consteval std::size_t initialiser_count() {
  if constexpr (N <= max_initialisers && takes_braces<T>(std::make_index_sequence<N + 1>{})) {
    return initialiser_count<T, N + 1>();
  } else {
    return N;
  }
}

template <class T, std::size_t... Before, std::size_t... Inside, std::size_t... After>
consteval bool takes_nested(std::index_sequence<Before...>, std::index_sequence<Inside...>,
                            std::index_sequence<After...>) {
  return requires { T{AnyFieldAt<Before>{}..., {AnyFieldAt<Inside>{}...}, AnyFieldAt<After>{}...}; };
}

template <class T, std::size_t At, std::size_t Inside, std::size_t After>
inline constexpr bool nested_fits = takes_nested<T>(std::make_index_sequence<At>{}, std::make_index_sequence<Inside>{},
                                                    std::make_index_sequence<After>{});

/// Returns the number of initialisers consumed by the field at position `At`: the extent of a C array, otherwise 1. A
/// nested struct accepts inner braces just as an array does. The two are told apart by counting how many more
/// initialisers T accepts after the braces.
template <class T, std::size_t Total, std::size_t At, std::size_t Extent = 2>
consteval std::size_t initialisers_of_field() {
  if constexpr (At + Extent > Total || !nested_fits<T, At, Extent, 0>) {
    return 1;
  } else if constexpr (nested_fits<T, At, Extent, Total - At - 1>) {
    return 1;  // A container takes braces of any length, so this saves trying them all.
  } else if constexpr (nested_fits<T, At, Extent, Total - At - Extent> &&
                       !nested_fits<T, At, Extent, Total - At - Extent + 1> &&
                       !nested_fits<T, At, Extent + 1, Total - At - Extent>) {
    return Extent;
  } else {
    return initialisers_of_field<T, Total, At, Extent + 1>();
  }
}

template <class T, std::size_t Total, std::size_t At = 0>
consteval std::size_t count_fields() {
  if constexpr (At >= Total) {
    return 0;
  } else {
    return 1 + count_fields<T, Total, At + initialisers_of_field<T, Total, At>()>();
  }
}

}  // namespace detail

/// The number of fields in an aggregate. Exceeds max_fields if the aggregate is too large.
template <class T>
inline constexpr std::size_t field_count = [] {
  constexpr std::size_t total = detail::initialiser_count<std::remove_cv_t<T>>();
  if constexpr (total > max_initialisers) {
    return max_fields + 1;
  } else {
    return detail::count_fields<std::remove_cv_t<T>, total>();
  }
}();

template <detail::HasDeclaredFields T>
inline constexpr std::size_t field_count<T> = std::size(detail::DeclaredFields<std::remove_cv_t<T>>::texts);

namespace detail {

/// Does not compile unless `object` has exactly `n` members, all of them public.
template <std::size_t n, class T, class Visit>
constexpr decltype(auto) bind_fields(T& object, Visit&& visit) {
  static_assert(n <= max_fields);
  // clang-format off
  if constexpr (n == 0) return visit();
  else if constexpr (n == 1) { auto& [f0] = object; return visit(f0); }
  else if constexpr (n == 2) { auto& [f0, f1] = object; return visit(f0, f1); }
  else if constexpr (n == 3) { auto& [f0, f1, f2] = object; return visit(f0, f1, f2); }
  else if constexpr (n == 4) { auto& [f0, f1, f2, f3] = object; return visit(f0, f1, f2, f3); }
  else if constexpr (n == 5) { auto& [f0, f1, f2, f3, f4] = object; return visit(f0, f1, f2, f3, f4); }
  else if constexpr (n == 6) { auto& [f0, f1, f2, f3, f4, f5] = object; return visit(f0, f1, f2, f3, f4, f5); }
  else if constexpr (n == 7) { auto& [f0, f1, f2, f3, f4, f5, f6] = object; return visit(f0, f1, f2, f3, f4, f5, f6); }
  else if constexpr (n == 8) { auto& [f0, f1, f2, f3, f4, f5, f6, f7] = object; return visit(f0, f1, f2, f3, f4, f5, f6, f7); }
  else if constexpr (n == 9) { auto& [f0, f1, f2, f3, f4, f5, f6, f7, f8] = object; return visit(f0, f1, f2, f3, f4, f5, f6, f7, f8); }
  else if constexpr (n == 10) { auto& [f0, f1, f2, f3, f4, f5, f6, f7, f8, f9] = object; return visit(f0, f1, f2, f3, f4, f5, f6, f7, f8, f9); }
  else if constexpr (n == 11) { auto& [f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10] = object; return visit(f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10); }
  else if constexpr (n == 12) { auto& [f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11] = object; return visit(f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11); }
  else if constexpr (n == 13) { auto& [f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12] = object; return visit(f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12); }
  else if constexpr (n == 14) { auto& [f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13] = object; return visit(f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13); }
  else if constexpr (n == 15) { auto& [f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13, f14] = object; return visit(f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13, f14); }
  else if constexpr (n == 16) { auto& [f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13, f14, f15] = object; return visit(f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13, f14, f15); }
  else if constexpr (n == 17) { auto& [f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13, f14, f15, f16] = object; return visit(f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13, f14, f15, f16); }
  else if constexpr (n == 18) { auto& [f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13, f14, f15, f16, f17] = object; return visit(f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13, f14, f15, f16, f17); }
  else if constexpr (n == 19) { auto& [f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13, f14, f15, f16, f17, f18] = object; return visit(f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13, f14, f15, f16, f17, f18); }
  else if constexpr (n == 20) { auto& [f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13, f14, f15, f16, f17, f18, f19] = object; return visit(f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13, f14, f15, f16, f17, f18, f19); }
  else if constexpr (n == 21) { auto& [f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13, f14, f15, f16, f17, f18, f19, f20] = object; return visit(f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13, f14, f15, f16, f17, f18, f19, f20); }
  else if constexpr (n == 22) { auto& [f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13, f14, f15, f16, f17, f18, f19, f20, f21] = object; return visit(f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13, f14, f15, f16, f17, f18, f19, f20, f21); }
  else if constexpr (n == 23) { auto& [f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13, f14, f15, f16, f17, f18, f19, f20, f21, f22] = object; return visit(f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13, f14, f15, f16, f17, f18, f19, f20, f21, f22); }
  else if constexpr (n == 24) { auto& [f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13, f14, f15, f16, f17, f18, f19, f20, f21, f22, f23] = object; return visit(f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13, f14, f15, f16, f17, f18, f19, f20, f21, f22, f23); }
  else if constexpr (n == 25) { auto& [f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13, f14, f15, f16, f17, f18, f19, f20, f21, f22, f23, f24] = object; return visit(f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13, f14, f15, f16, f17, f18, f19, f20, f21, f22, f23, f24); }
  else if constexpr (n == 26) { auto& [f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13, f14, f15, f16, f17, f18, f19, f20, f21, f22, f23, f24, f25] = object; return visit(f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13, f14, f15, f16, f17, f18, f19, f20, f21, f22, f23, f24, f25); }
  else if constexpr (n == 27) { auto& [f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13, f14, f15, f16, f17, f18, f19, f20, f21, f22, f23, f24, f25, f26] = object; return visit(f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13, f14, f15, f16, f17, f18, f19, f20, f21, f22, f23, f24, f25, f26); }
  else if constexpr (n == 28) { auto& [f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13, f14, f15, f16, f17, f18, f19, f20, f21, f22, f23, f24, f25, f26, f27] = object; return visit(f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13, f14, f15, f16, f17, f18, f19, f20, f21, f22, f23, f24, f25, f26, f27); }
  else if constexpr (n == 29) { auto& [f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13, f14, f15, f16, f17, f18, f19, f20, f21, f22, f23, f24, f25, f26, f27, f28] = object; return visit(f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13, f14, f15, f16, f17, f18, f19, f20, f21, f22, f23, f24, f25, f26, f27, f28); }
  else if constexpr (n == 30) { auto& [f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13, f14, f15, f16, f17, f18, f19, f20, f21, f22, f23, f24, f25, f26, f27, f28, f29] = object; return visit(f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13, f14, f15, f16, f17, f18, f19, f20, f21, f22, f23, f24, f25, f26, f27, f28, f29); }
  else if constexpr (n == 31) { auto& [f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13, f14, f15, f16, f17, f18, f19, f20, f21, f22, f23, f24, f25, f26, f27, f28, f29, f30] = object; return visit(f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13, f14, f15, f16, f17, f18, f19, f20, f21, f22, f23, f24, f25, f26, f27, f28, f29, f30); }
  else if constexpr (n == 32) { auto& [f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13, f14, f15, f16, f17, f18, f19, f20, f21, f22, f23, f24, f25, f26, f27, f28, f29, f30, f31] = object; return visit(f0, f1, f2, f3, f4, f5, f6, f7, f8, f9, f10, f11, f12, f13, f14, f15, f16, f17, f18, f19, f20, f21, f22, f23, f24, f25, f26, f27, f28, f29, f30, f31); }
  // clang-format on
}

struct ListFields {
  template <class... Fs>
  constexpr TypeList<Fs...> operator()(Fs&...) const noexcept {
    return {};
  }
};

struct ListValues {
  template <class... Fs>
  TypeList<Fs...> operator()(const Fs&...) const noexcept {
    return {};
  }
};

template <class T>
using DeclaredTypes = decltype(DeclaredFields<T>::read(std::declval<T&>(), ListValues{}));

/// Returns the offsets of `Fs` in a struct of that alignment, and then the size of the struct.
template <class... Fs>
consteval std::array<std::size_t, sizeof...(Fs) + 1> lay_out(TypeList<Fs...>, std::size_t struct_alignment) {
  std::size_t end = 0;
  const auto place = [&end](std::size_t bytes, std::size_t alignment) {
    const std::size_t offset = (end + alignment - 1) / alignment * alignment;
    end = offset + bytes;
    return offset;
  };
  return {place(sizeof(Fs), alignof(Fs))..., place(0, struct_alignment)};
}

template <class T>
inline constexpr auto declared_offsets = lay_out(DeclaredTypes<T>{}, alignof(T));

/// Finds the fields by their offsets, because an accessor may return a copy.
template <class T, class Visit, class... Fs, std::size_t... Index>
decltype(auto) visit_declared(T& object, Visit& visit, TypeList<Fs...>, std::index_sequence<Index...>) {
  constexpr bool is_const = std::is_const_v<T>;
  constexpr auto offsets = declared_offsets<std::remove_cv_t<T>>;
  auto* const bytes = reinterpret_cast<std::conditional_t<is_const, const char, char>*>(__builtin_addressof(object));
  return visit(*reinterpret_cast<std::conditional_t<is_const, const Fs, Fs>*>(bytes + offsets[Index])...);
}

}  // namespace detail

/// Returns `visit(fields...)`, passing the fields by reference in declaration order.
template <class T, class Visit>
constexpr decltype(auto) with_fields(T& object, Visit&& visit) {
  if constexpr (detail::HasDeclaredFields<T>) {
    return detail::visit_declared(object, visit, detail::DeclaredTypes<std::remove_cv_t<T>>{},
                                  std::make_index_sequence<field_count<T>>{});
  } else {
    return detail::bind_fields<field_count<T>>(object, visit);
  }
}

/// TypeList of the fields' types.
template <class T>
using FieldTypes = decltype(with_fields(std::declval<T&>(), detail::ListFields{}));

namespace detail {

/// Provides the addresses of T's fields in constant expressions, without constructing a T.
template <class T>
union Unconstructed {
  constexpr Unconstructed() : bytes() {}
  constexpr ~Unconstructed() {}
  char bytes[sizeof(T)];
  T value;
};
template <class T>
inline constexpr Unconstructed<T> unconstructed{};

template <class F>
struct FieldAddress {
  const F* field;
};

template <std::size_t Index>
struct SelectField {
  template <class First, class... Rest>
  constexpr auto operator()([[maybe_unused]] const First& first, [[maybe_unused]] const Rest&... rest) const {
    if constexpr (Index == 0) {
      return FieldAddress<First>{&first};
    } else {
      return SelectField<Index - 1>{}(rest...);
    }
  }
};

/// Finds the offset of each field by comparing addresses. The last element is sizeof(T). Not a constant expression if a
/// field has no address of its own, as a bit-field.
template <class T>
constexpr std::array<std::size_t, field_count<T> + 1> find_field_offsets() {
  return with_fields(unconstructed<T>.value, [](const auto&... fields) {
    std::size_t end = 0;
    [[maybe_unused]] const auto find = [&end](const auto& field) {
      while (static_cast<const void*>(unconstructed<T>.bytes + end) != __builtin_addressof(field)) ++end;
      return std::exchange(end, end + sizeof field);
    };
    return std::array<std::size_t, field_count<T> + 1>{find(fields)..., sizeof(T)};
  });
}

template <class T>
concept HasAddressableFields = requires { typename std::bool_constant<find_field_offsets<T>().back() != 0>; };

template <class T>
inline constexpr auto field_offsets = find_field_offsets<T>();
template <HasDeclaredFields T>
inline constexpr auto field_offsets<T> = declared_offsets<T>;

constexpr bool is_identifier_char(char c) {
  return (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9') || c == '_' || c == '$' ||
         static_cast<unsigned char>(c) >= 0x80;
}

/// Extracts a field's name from this function's own signature (__PRETTY_FUNCTION__). With both g++ and clang, the name
/// is the last identifier before the last '}'.
template <class T, auto Field>
consteval std::string_view name_in_signature() {
  const std::string_view signature = __PRETTY_FUNCTION__;
  std::size_t end = signature.rfind('}');
  while (!is_identifier_char(signature[end - 1])) --end;
  std::size_t begin = end;
  while (is_identifier_char(signature[begin - 1])) --begin;
  return signature.substr(begin, end - begin);
}

/// The words of one entry of a declaration, joined by underscores: `x()` gives "x", and `at(0, 1)` gives "at_0_1".
template <class T, std::size_t Index>
inline constexpr auto declared_name = [] {
  constexpr std::string_view text = DeclaredFields<T>::texts[Index];
  std::array<char, text.size() + 1> name{};
  std::size_t length = 0;
  for (std::size_t i = 0; i < text.size(); ++i) {
    if (!is_identifier_char(text[i])) continue;
    if (length != 0 && !is_identifier_char(text[i - 1])) name[length++] = '_';
    name[length++] = text[i];
  }
  return name;
}();

}  // namespace detail

/// The name of field number `Index` of T, as written in the source.
template <class T, std::size_t Index>
inline constexpr std::string_view field_name =
    detail::name_in_signature<T, with_fields(detail::unconstructed<T>.value, detail::SelectField<Index>{})>();
template <detail::HasDeclaredFields T, std::size_t Index>
inline constexpr std::string_view field_name<T, Index> = detail::declared_name<T, Index>.data();

}  // namespace lockstep
