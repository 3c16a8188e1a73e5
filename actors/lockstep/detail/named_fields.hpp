// SPDX-License-Identifier: Apache-2.0
#pragma once
/// Fields<M> builds a message from named fields, as in `cx.reply<Trade>({.buyer = b, .seller = s})`. lockstep-flatc
/// generates its members, and this header chooses their types. Nothing here allocates.

#include <array>
#include <cstring>
#include <optional>
#include <span>
#include <string_view>
#include <tuple>

#include "lockstep/detail/compile_error.hpp"
#include "lockstep/detail/table_encoder.hpp"

#define LOCKSTEP_NAMED_FIELDS_ERROR                                                                                  \
  "lockstep: the arguments do not match the message; compare the spelling, order and type of each named field with " \
  "the message's `fields`, and check the arguments before them"

/// Declares the overload of a member function that is chosen if named fields do not fit, because only an ellipsis takes
/// any braces. The compiler then prints `fields` and the reason, instead of "no matching function". `volatile` makes
/// this overload lose a call without arguments.
#define LOCKSTEP_EXPLAIN_NAMED_FIELDS(function)                                                               \
  LOCKSTEP_ALLOW_CXX26(template <Message M, class Answer = void, auto fields = detail::field_declarations<M>> \
                       void function(...) volatile = delete (LOCKSTEP_NAMED_FIELDS_ERROR))

namespace lockstep {

/// A binary FlatBuffers schema (.bfbs).
using BinarySchema = std::span<const unsigned char>;

namespace detail {

/// Returns the schema of the file that defines M, with all that it includes. It is empty for the output of plain flatc.
template <class M>
consteval BinarySchema schema_of() {
  if constexpr (requires { FieldList<M>::schema; }) {
    return FieldList<M>::schema;
  } else {
    return {};
  }
}

/// True if table() may keep a reference to the argument: as in its other overload, a variable that it cannot copy.
template <class Arg>
inline constexpr bool may_be_referenced = std::is_reference_v<StoredArgument<Arg>>;

/// True if a string argument does not own its characters.
template <class T>
inline constexpr bool is_text_view =
    std::is_pointer_v<T> || std::is_array_v<T> || OmitsField<T> ||
    is_one_of<T, std::string_view, std::optional<std::string_view>, flatbuffers::String>;

/// An optional scalar. std::optional itself would narrow its argument.
template <class T>
struct OptionalField {
  std::optional<T> value;

  template <class Arg>
    requires(OmitsField<Arg> || ScalarFits<Arg, T> || ScalarFits<Inner<Arg>, T>)
  OptionalField(const Arg& argument) {
    if constexpr (MaybeValue<Arg>) {
      if (argument.has_value()) value = static_cast<T>(*argument);
    } else if constexpr (!OmitsField<Arg>) {
      value = static_cast<T>(argument);
    }
  }
};

/// A string field. If `outlives` is true, the field may be used after the expression that built it.
template <bool outlives>
struct TextField {
  std::optional<std::string_view> text;

  TextField() = default;
  template <class Arg>
    requires(field_accepts<flatbuffers::Offset<flatbuffers::String>, std::remove_cvref_t<Arg>>() &&
             !std::invocable<Arg, flatbuffers::FlatBufferBuilder&>)
  TextField(Arg&& value) : text(text_of(value)) {
    static_assert(
        !outlives || is_text_view<std::remove_cvref_t<Arg>> || may_be_referenced<Arg>,
        "lockstep: a named field of table() cannot hold a temporary string; pass the fields in order instead");
  }

 private:
  template <class Arg>
  static std::optional<std::string_view> text_of(const Arg& value) {
    if constexpr (OmitsField<Arg>) {
      return std::nullopt;
    } else if constexpr (MaybeValue<Arg>) {
      return value ? text_of(*value) : std::nullopt;
    } else if constexpr (std::same_as<Arg, flatbuffers::String>) {
      return value.string_view();
    } else if constexpr (std::is_pointer_v<Arg>) {
      return value != nullptr ? std::optional<std::string_view>(value) : std::nullopt;
    } else {
      return std::string_view(value);
    }
  }
};

/// A struct, vector, table or union field. It takes any argument that field_arguments.hpp accepts. It copies a small,
/// trivially copyable one, and refers to any other.
template <class Field, bool outlives>
class ErasedField {
  static constexpr std::size_t max_copied_bytes = 64;

 public:
  using Erased = Field;

  ErasedField() : ErasedField(absent) {}
  template <class Arg, class T = std::remove_cvref_t<Arg>>
    requires(!std::same_as<T, ErasedField> && field_accepts<Field, T>())
  ErasedField(Arg&& value) {
    if constexpr (std::same_as<StoredArgument<Arg>, T> && std::is_trivially_copy_constructible_v<T> &&
                  std::is_trivially_destructible_v<T> && !std::is_array_v<T> && sizeof(T) <= max_copied_bytes) {
      ::new (static_cast<void*>(stored_)) T(value);
      make_ = [](TableEncoder& encoder, const std::byte* stored, const TableEncoder::UnionField& context) {
        return encoder.make<Field>(*reinterpret_cast<const T*>(stored), context);
      };
    } else {
      static_assert(
          !outlives || may_be_referenced<Arg>,
          "lockstep: a named field of table() cannot hold a copy of this argument; pass the fields in order instead");
      ::new (static_cast<void*>(stored_)) const T*(std::addressof(value));
      make_ = [](TableEncoder& encoder, const std::byte* stored, const TableEncoder::UnionField& context) {
        return encoder.make<Field>(**reinterpret_cast<const T* const*>(stored), context);
      };
    }
  }

  [[nodiscard]] Field make(TableEncoder& encoder, const TableEncoder::UnionField& context) const {
    return make_(encoder, stored_, context);
  }

 private:
  alignas(16) std::byte stored_[max_copied_bytes];
  Field (*make_)(TableEncoder&, const std::byte*, const TableEncoder::UnionField&);
};

/// Maps a parameter of a generated Create function or struct constructor to the type of its named field.
template <class Parameter, bool outlives>
struct NamedField : std::remove_cvref<Parameter> {};
template <class T, bool outlives>
struct NamedField<const T*, outlives> : std::type_identity<ErasedField<const T*, outlives>> {};
template <class T, bool outlives>
struct NamedField<flatbuffers::Offset<T>, outlives>
    : std::type_identity<ErasedField<flatbuffers::Offset<T>, outlives>> {};
template <class T, bool outlives>
struct NamedField<std::optional<T>, outlives> : std::type_identity<OptionalField<T>> {};
template <bool outlives>
struct NamedField<flatbuffers::Offset<flatbuffers::String>, outlives> : std::type_identity<TextField<outlives>> {};
template <class T, std::size_t length, bool outlives>
struct NamedField<flatbuffers::span<const T, length>, outlives> : std::type_identity<std::array<T, length>> {};

template <class Parameter>
using Field = typename NamedField<Parameter, false>::type;
template <class Parameter>
using KeptField = typename NamedField<Parameter, true>::type;

template <class T>
inline constexpr bool is_text_field = false;
template <bool outlives>
inline constexpr bool is_text_field<TextField<outlives>> = true;

/// Returns the positional argument for a named field.
template <bool is_present = false, class T>
const auto& argument_of(const T& field) {
  if constexpr (instance_of<T, OptionalField>) {
    return field.value;
  } else if constexpr (!is_text_field<T>) {
    return field;
  } else if constexpr (is_present) {
    return *field.text;
  } else {
    return field.text;
  }
}

template <class T>
bool has_argument(const T& field) {
  if constexpr (is_text_field<T>) return field.text.has_value();
  return true;
}

/// Returns `use(arguments...)`, with one positional argument for each field of `named`.
template <class M, class Named, class Use>
[[gnu::always_inline]] inline decltype(auto) with_arguments(const Named& named, Use&& use) {
  const auto pass = [&]<class... Ts>(const Ts&... fields) __attribute__((always_inline)) -> decltype(auto) {
    // A table of scalars and strings has a fast encoder, which needs every string.
    if constexpr ((is_text_field<Ts> || ...) && ((is_text_field<Ts> || is_scalar_field<Ts>) && ...)) {
      if ((has_argument(fields) && ...)) return use(argument_of<true>(fields)...);
    }
    return use(argument_of(fields)...);
  };
  return std::apply(pass, FieldList<M>::tie(named));
}

}  // namespace detail

/// An aggregate with one member for each field of M, in schema order. An omitted scalar has its default, and any other
/// omitted field is absent. It refers to its strings and ranges, so use it in the expression that builds it.
template <class M>
using Fields = typename detail::FieldList<M>::template Fields<detail::Field>;

/// Like the other table(), with named fields.
template <TableMessage T>
[[nodiscard]] auto table(const typename detail::FieldList<T>::template Fields<detail::KeptField>& fields) {
  const auto keep = []<class... Ts>(const Ts&... each) {
    return detail::TableArguments<T, std::remove_cvref_t<decltype(detail::argument_of(each))>...>{
        {detail::argument_of(each)...}};
  };
  return std::apply(keep, detail::FieldList<T>::tie(fields));
}

// As LOCKSTEP_EXPLAIN_NAMED_FIELDS. The constraint keeps the call for a table without fields unambiguous.
LOCKSTEP_ALLOW_CXX26(template <TableMessage T, auto fields = detail::field_declarations<T>>
                     requires(std::tuple_size_v<detail::FieldsOf<T>> !=
                              0) void table(...) = delete (LOCKSTEP_NAMED_FIELDS_ERROR));

}  // namespace lockstep
