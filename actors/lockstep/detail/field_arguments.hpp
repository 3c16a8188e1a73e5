// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Defines which C++ arguments each kind of message field accepts; docs/reference/messages.md lists them. A `Field` is
/// a parameter type of the Create function that flatc generates for a table.

#include <concepts>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <ranges>
#include <string_view>
#include <tuple>
#include <type_traits>
#include <utility>
#include <variant>

#include "lockstep/detail/compile_error.hpp"
#include "lockstep/detail/flatbuffers.hpp"
#include "lockstep/detail/message.hpp"
#include "lockstep/detail/scalar_table.hpp"
#include "lockstep/fixed.hpp"

namespace lockstep {

/// Pass `absent` as an argument to omit a field from a message. A scalar can be omitted only if it is optional.
struct Absent {};
inline constexpr Absent absent{};

namespace detail {

/// The result of lockstep::table().
template <class T, class... Args>
struct TableArguments {
  using Table = T;
  std::tuple<Args...> fields;
};

template <class T, template <class...> class Template>
inline constexpr bool instance_of = false;
template <template <class...> class Template, class... Ts>
inline constexpr bool instance_of<Template<Ts...>, Template> = true;

template <class T>
concept OmitsField = std::same_as<T, Absent> || std::same_as<T, std::nullopt_t> || std::same_as<T, std::nullptr_t>;
template <class T>
concept ByteString = std::convertible_to<const T&, std::string_view>;
template <class T>
concept StringArgument = ByteString<T> || std::same_as<T, flatbuffers::String>;
template <class T>
concept TableArgument = TableMessage<T> || instance_of<T, TableArguments>;
/// A std::optional or a pointer. Excludes C strings and `const void*`, which FlatBuffers uses for a union value.
template <class T>
concept MaybeValue =
    (std::is_pointer_v<T> && !ByteString<T> && !std::same_as<T, const void*>) || requires(const T& value) {
      value.has_value();
      *value;
    };
template <class T, class Field>
concept BuildsField = requires(const T& build, flatbuffers::FlatBufferBuilder& fbb) {
  { build(fbb) } -> std::convertible_to<Field>;
};

/// The type of the message field that holds an `Arg`, if that is a Fixed.
template <class Arg>
struct DecimalOf : std::type_identity<void> {};
template <unsigned digits>
struct DecimalOf<Fixed<digits>> : std::type_identity<typename Fixed<digits>::Field> {};

/// A member of Fields<M> (named_fields.hpp) that has erased the type of its argument.
template <class T>
concept IsErased = requires { typename T::Erased; };

/// A scalar argument must be of the same kind as the field and no wider.
template <class Arg, class Field>
concept ScalarFits = std::same_as<Arg, Field> || std::same_as<typename DecimalOf<Arg>::type, Field> ||
                     (IsChronoField<Field> && std::convertible_to<Arg, Field>) ||
                     (std::is_integral_v<Arg> && std::is_integral_v<Field> && !std::same_as<Arg, bool> &&
                      !std::same_as<Field, bool> && sizeof(Arg) <= sizeof(Field)) ||
                     (std::is_floating_point_v<Arg> && std::is_floating_point_v<Field> && sizeof(Arg) <= sizeof(Field));

/// The first template argument of T: the target of an Offset, or the element of a Vector.
template <template <class...> class Template, class First, class... Rest>
std::type_identity<First> first_argument(const Template<First, Rest...>*);
template <class T>
using Inner = typename decltype(first_argument(static_cast<const T*>(nullptr)))::type;

/// The type of the table that a TableArgument produces.
template <class Arg>
struct TableOf : std::type_identity<Arg> {};
template <class T, class... Args>
struct TableOf<TableArguments<T, Args...>> : std::type_identity<T> {};

template <class M>
using CreateOf = std::remove_const_t<decltype(M::Traits::Create)>;
template <class Table, class... Fields>
std::tuple<Fields...> parameters_of(Table (*)(flatbuffers::FlatBufferBuilder&, Fields...));
/// A tuple of the fields of table M in id order, without the deprecated ones.
template <class M>
using FieldsOf = decltype(parameters_of(M::Traits::Create));

template <class Field, class Arg>
constexpr bool field_accepts();

/// Returns true if an `Arg` can be stored in a vector of `Element`. bool and std::byte need a special case, because
/// flatc declares both [bool] and [ubyte] as vectors of uint8_t.
template <class Element, class Arg>
constexpr bool element_accepts() {
  if constexpr (std::same_as<Arg, bool> || std::same_as<Arg, std::byte>) {
    return std::same_as<Element, std::uint8_t>;
  } else {
    return field_accepts<Element, Arg>();
  }
}

/// True if every type of a tuple or variant is accepted as an Element.
template <class Element, class List>
inline constexpr bool accepts_each = false;
template <class Element, template <class...> class List, class... Args>
inline constexpr bool accepts_each<Element, List<Args...>> =
    (element_accepts<Element, std::remove_cvref_t<Args>>() && ...);

template <class Element, class Arg>
constexpr bool vector_accepts() {
  if constexpr (instance_of<Arg, flatbuffers::Vector>) {
    return std::same_as<Inner<Arg>, Element>;
  } else if constexpr (TableArgument<Arg> || StringArgument<Arg>) {
    return std::same_as<Element, std::uint8_t>;
  } else if constexpr (instance_of<Arg, std::tuple>) {
    return accepts_each<Element, Arg>;
  } else if constexpr (std::ranges::input_range<Arg>) {
    return element_accepts<Element, std::ranges::range_value_t<Arg>>();
  } else {
    return false;
  }
}

template <class Field, class Arg>
constexpr bool field_accepts() {
  if constexpr (is_scalar_field<Field>) {
    return ScalarFits<Arg, Field>;
  } else if constexpr (IsErased<Arg>) {
    return std::same_as<typename Arg::Erased, Field>;
  } else if constexpr (OmitsField<Arg> || BuildsField<Arg, Field>) {
    return true;
  } else if constexpr (MaybeValue<Arg>) {
    return field_accepts<Field, std::remove_cvref_t<decltype(*std::declval<const Arg&>())>>();
  } else if constexpr (instance_of<Arg, std::variant>) {
    return accepts_each<Field, Arg>;
  } else if constexpr (instance_of<Field, std::optional>) {
    return ScalarFits<Arg, Inner<Field>>;
  } else if constexpr (std::is_pointer_v<Field>) {
    return std::same_as<const Arg*, Field>;
  } else if constexpr (std::is_void_v<Inner<Field>>) {
    return TableArgument<Arg> || StructMessage<Arg> || StringArgument<Arg> || std::same_as<Arg, const void*>;
  } else if constexpr (std::same_as<Inner<Field>, flatbuffers::String>) {
    return StringArgument<Arg>;
  } else if constexpr (instance_of<Inner<Field>, flatbuffers::Vector>) {
    return vector_accepts<Inner<Inner<Field>>, Arg>();
  } else {
    return std::same_as<typename TableOf<Arg>::type, Inner<Field>>;
  }
}

template <class Fields, class... Args>
inline constexpr bool fields_accept = false;
template <class... Fields, class... Args>
  requires(sizeof...(Fields) == sizeof...(Args))
inline constexpr bool fields_accept<std::tuple<Fields...>, Args...> =
    (field_accepts<Fields, std::remove_cvref_t<Args>>() && ...);

/// True if the only argument is a complete M. The encoder then copies that message.
template <class M, class... Args>
inline constexpr bool is_whole_message = sizeof...(Args) == 1 && (std::same_as<std::remove_cvref_t<Args>, M> && ...);

}  // namespace detail

/// True if a message `M` can be built from `Args`: either one argument per field, in field id order, or one whole `M`.
template <class M, class... Args>
inline constexpr bool encodable = [] {
  if constexpr (TableMessage<M>) {
    return detail::is_whole_message<M, Args...> || detail::fields_accept<detail::FieldsOf<M>, Args...>;
  } else {
    return std::is_constructible_v<M, const Args&...>;
  }
}();

namespace detail {

/// lockstep-flatc specialises this for each message. A specialisation has the template `Fields`, with one member per
/// field, tie(), which lists those members, their `declarations`, and the `schema` of the message's file.
template <class M>
struct FieldList {};

/// The fields of M, as in "account:uint64, memo:string". The output of plain flatc lacks them.
template <class M>
inline constexpr auto field_declarations = NameLiteral("those of its schema");
template <class M>
  requires requires { FieldList<M>::declarations; }
inline constexpr auto field_declarations<M> = NameLiteral(FieldList<M>::declarations);

/// The subject of a compile error that stands for one field of M.
template <class M, std::size_t index>
struct MessageFieldSubject {
  static constexpr void write_subject(ErrorText& text) {
    if constexpr (requires { FieldList<M>::declarations; }) {
      std::string_view rest = FieldList<M>::declarations;
      for (std::size_t i = 0; i != index; ++i) rest.remove_prefix(position_of(' ', rest) + 1);
      text << "the field `" << rest.substr(0, position_of(',', rest)) << "`";
    } else {
      text << "a field";
    }
  }
};

/// Fails to compile, and names the first field from `index` on that does not get a suitable argument.
template <class M, std::size_t index, class... Args>
consteval void explain_arguments() {
  using Declarations = NamedSubject<field_declarations<M>>;
  using Subject = MessageFieldSubject<M, index>;
  constexpr std::size_t fields = std::tuple_size_v<FieldsOf<M>>;

  if constexpr (sizeof...(Args) > fields) {
    compile_error<"{0} gets more arguments than it has fields; pass one value for each of its fields, in order: {1}", M,
                  Declarations>();
  } else if constexpr (sizeof...(Args) < fields) {
    compile_error<"{0} gets no argument for {1}; pass one value for each of its fields, in order: {2}", M,
                  MessageFieldSubject<M, sizeof...(Args)>, Declarations>();
  } else {
    using Arg = std::remove_cvref_t<std::tuple_element_t<index, std::tuple<Args&...>>>;
    if constexpr (field_accepts<std::tuple_element_t<index, FieldsOf<M>>, Arg>()) {
      explain_arguments<M, index + 1, Args...>();
    } else {
      compile_error<
          "{1} of {0} cannot take an argument of type {2}; pass a value that is of the field's kind and not wider than "
          "it",
          M, Subject, Arg>();
    }
  }
}

template <class M, class... Args>
consteval bool check_fields() {
  if constexpr (encodable<M, Args...>) {
    return true;
  } else if constexpr (TableMessage<M>) {
    explain_arguments<M, 0, Args...>();
  } else {
    compile_error<"the arguments do not match the struct {0}; pass one value for each of its fields, in order: {1}", M,
                  NamedSubject<field_declarations<M>>>();
  }
  return false;
}

/// The type in which table() stores an argument: a value for temporaries and trivially copyable types, otherwise a
/// reference. FlatBuffers objects are never copied, because they contain offsets relative to their own address.
template <class Arg, class T = std::remove_cvref_t<Arg>>
using StoredArgument = std::conditional_t<
    !std::is_lvalue_reference_v<Arg> || (std::is_trivially_copy_constructible_v<T> && !TableMessage<T>), T, const T&>;

}  // namespace detail

/// Describes a table inside a message: a sub-table, a vector element, a union member or the root of a nested buffer.
/// Pass one argument per field of T. The result holds temporaries and trivially copyable arguments by value. It refers
/// to any other argument, such as a std::string variable, which must therefore exist until the message is built.
template <TableMessage T, class... Args>
[[nodiscard]] auto table(Args&&... fields) {
  static_assert(detail::check_fields<T, Args...>());
  return detail::TableArguments<T, detail::StoredArgument<Args>...>{{std::forward<Args>(fields)...}};
}

}  // namespace lockstep
