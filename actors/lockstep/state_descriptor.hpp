// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A StateDescriptor lists the types in an actor's state, with the name and offset of every field. It detects layout
/// changes between programs, and lets StateView read state without the actor's code.
///
/// The descriptor is the same with every compiler. It omits C++ type names, and describes an enum as its underlying
/// integer with named values. It is immutable and thread-safe.

#include <cstdint>
#include <expected>
#include <functional>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "lockstep/address.hpp"
#include "lockstep/detail/enumerators.hpp"
#include "lockstep/detail/persistent.hpp"
#include "lockstep/detail/type_code.hpp"

namespace lockstep {

enum class TimerId : std::uint64_t;

/// A field of a struct, or an element type of a container.
struct StatePart {
  std::string name = {};     ///< Empty for an element type.
  std::uint32_t offset = 0;  ///< Bytes from the start of the struct; 0 for an element type.
  std::uint32_t type = 0;    ///< Index in the table of types.
  friend bool operator==(const StatePart&, const StatePart&) = default;
};

/// The layout of the keys in one index of a Table.
struct IndexLayout {
  std::uint32_t key_bytes = 0;
  std::vector<std::uint32_t> string_offsets = {};  ///< Of the fields that are Strings.
};

/// The layout of one type in a StateDescriptor. The size and the alignment are in bytes.
struct StateType {
  std::string kind = {};  ///< "bool", "int", "uint", "float", "actor_key", "struct" or a ContainerTraits::kind.
  std::uint32_t bytes = 0;
  std::uint32_t alignment = 0;
  std::uint64_t parameter = 0;  ///< ContainerTraits::parameter, or 0.
  std::vector<StatePart> parts = {};
  detail::Enumerators enumerators = {};  ///< The named values of an enum.
  /// The indexes of a Table. They follow from the other fields, and are neither encoded nor compared.
  std::vector<IndexLayout> indexes = {};

  [[nodiscard]] bool is_fixed_string() const { return kind == "fixed_string/1"; }
  /// Returns true for a String or a FixedString.
  [[nodiscard]] bool is_string() const { return kind.starts_with("string") || is_fixed_string(); }
  /// Returns true for a Hosted. It has the fields of its saved form, and then `change_log_field`. A saved form that is
  /// no struct is one field, named `saved`. The parameter is a hash of the kinds of change.
  [[nodiscard]] bool is_hosted() const { return parameter != 0 && kind == "struct"; }
  static constexpr std::string_view change_log_field = "unsaved_changes";
  /// Returns the parts without the `change_log_field`, which tools do not show.
  [[nodiscard]] std::span<const StatePart> shown_parts() const {
    return std::span(parts).first(parts.size() - (is_hosted() ? 1U : 0U));
  }
  /// Returns true for a Table with a primary_key<>. An entry is then only the row, whose first fields are the key.
  [[nodiscard]] bool has_keys_in_rows() const { return kind == "table/2"; }

  friend bool operator==(const StateType& a, const StateType& b) {
    return a.kind == b.kind && a.bytes == b.bytes && a.alignment == b.alignment && a.parameter == b.parameter &&
           a.parts == b.parts && a.enumerators == b.enumerators;
  }
};

/// An event of a stream in printable form.
struct DecodedEvent {
  std::string type;  ///< Such as `bank.Posted`.
  std::string json;  ///< The fields.
};
/// Decodes the message of an event. Returns nullopt if its type is unknown or its bytes are invalid.
using EventDecoder = std::function<std::optional<DecodedEvent>(std::uint32_t message_type, std::span<const std::byte>)>;

/// The place of a Hosted in an enclosing struct.
struct HostedPart {
  std::string path;          ///< Such as `market.engine`.
  std::uint64_t log_offset;  ///< Of its change log in that struct, in bytes.
};

/// The types, field names and offsets of one actor type's state. It is the same with every compiler.
class StateDescriptor {
 public:
  /// Merges the equivalent entries of `types`, a valid table that starts with the root type.
  explicit StateDescriptor(const std::vector<StateType>& types);

  /// Returns a version line, then one line per type: `KIND BYTES ALIGNMENT PARAMETER [NAME@OFFSET:TYPE]...`. An enum
  /// has `NAME=VALUE` items in place of the fields.
  [[nodiscard]] std::string encode() const;
  /// Parses and validates untrusted text. Accepts a container whose layout version differs from this build's, so that
  /// compare() can report the difference.
  [[nodiscard]] static std::expected<StateDescriptor, std::string> decode(std::string_view text);
  /// Returns the XXH3-64 of encode().
  [[nodiscard]] std::uint64_t digest() const;

  [[nodiscard]] const StateType& root() const { return types_.front(); }
  [[nodiscard]] const StateType& type(const StatePart& part) const { return types_[part.type]; }
  /// Returns the type's name for use in error messages, such as `vector<int64>`.
  [[nodiscard]] std::string name_of(const StateType& entry) const;
  /// Returns the hosted objects in a struct and in its nested structs, in the order of the fields.
  [[nodiscard]] std::vector<HostedPart> hosted_parts(const StateType& owner) const;

  /// Makes StateView print the events of streams with their fields, instead of in hexadecimal. Not thread-safe.
  void decode_events_with(EventDecoder decoder);
  /// Decodes a detail::StoredEvent and the message that follows it.
  [[nodiscard]] DecodedEvent decode_event(std::string_view stored) const;

  friend bool operator==(const StateDescriptor& a, const StateDescriptor& b);

 private:
  StateDescriptor() = default;

  std::vector<StateType> types_;
  EventDecoder event_decoder_;
};

/// One difference between two state layouts, as compare() reports it.
struct StateChange {
  std::string path;  ///< Such as `accounts[].owner`. `[key]` is the key type of a map. Empty for the root type.
  std::string what;  ///< Such as "was removed" or "changed type from int64 to int32".

  /// Returns a sentence such as "state field owner was removed".
  [[nodiscard]] std::string text() const;
};

/// Lists the layout changes from `before` to `after`. The result is empty only if both descriptors interpret an actor's
/// bytes in the same way. A change inside a struct that occurs in several places is listed once.
[[nodiscard]] std::vector<StateChange> compare(const StateDescriptor& before, const StateDescriptor& after);

namespace detail {

/// Has one entry for each C++ type in an actor's state. Unlike a StateDescriptor, it also holds each type's
/// constructor, destructor and migrate() hooks (TypeCode).
class StateTable {
 public:
  /// Adds T and the types in it, unless T is present. Returns the index of T.
  template <class T>
  std::uint32_t add() {
    static char identity;  // Its address identifies T. Not const, so that the linker cannot merge instances.
    const auto [index, is_new] = find_or_add(&identity, kind_of<T>(), sizeof(T), alignof(T));
    if (!is_new) return index;
    fill_type_code<T>(code_[index]);
    if constexpr (std::is_enum_v<T> && !is_one_of<T, TimerId, std::byte>)
      types_[index].enumerators = enumerators_of<T>();
    if constexpr (Container<T>) types_[index].parameter = ContainerTraits<T>::parameter;
    if constexpr (requires { T::describe_indexes(types_[index].indexes); }) T::describe_indexes(types_[index].indexes);
    constexpr auto parts = parts_of<T>();
    if constexpr (parts.size != 0 && !std::is_same_v<T, StringKey>)
      add_parts<T>(index, parts, std::make_index_sequence<parts.size>{});
    return index;
  }
  template <IsHosted T>
  std::uint32_t add() {
    using Saved = typename ContainerTraits<T>::SavedStruct;
    constexpr auto fields = parts_of<Saved>();
    static_assert(has_room_for_change_log<Saved>(std::make_index_sequence<fields.size>{}),
                  "lockstep: a saved form has 32 fields, or one that is named unsaved_changes; move some fields to a "
                  "nested struct, or rename that one");
    static char identity;
    const auto [index, is_new] = find_or_add(&identity, "struct", sizeof(T), alignof(T));
    if (!is_new) return index;
    fill_type_code<Saved>(code_[index]);
    const auto& hosted = ContainerTraits<T>::hosted_type();
    types_[index].parameter = hosted.digest_of_changes();
    if constexpr (fields.size != 0) add_parts<Saved>(index, fields, std::make_index_sequence<fields.size>{});
    add_part(index, StateType::change_log_field, hosted.log_offset, add<typename ContainerTraits<T>::ChangeLog>());
    return index;
  }
  [[nodiscard]] const std::vector<StateType>& types() const { return types_; }
  [[nodiscard]] const TypeCode& code(std::uint32_t index) const { return code_[index]; }
  [[nodiscard]] std::string name_of(std::uint32_t index) const;

 private:
  template <class T>
  static consteval std::string_view kind_of() {
    if constexpr (Container<T>) {
      return ContainerTraits<T>::kind;
    } else if constexpr (std::is_enum_v<T>) {
      return kind_of<std::underlying_type_t<T>>();
    } else {
      if (std::is_same_v<T, StringKey>) return "actor_key";
      if (ClassOrUnion<T>) return "struct";
      if (std::is_same_v<T, bool>) return "bool";
      if (std::is_floating_point_v<T>) return "float";
      return std::is_signed_v<T> || std::is_same_v<T, Int128> ? "int" : "uint";
    }
  }
  template <class Saved, std::size_t... Index>
  static consteval bool has_room_for_change_log(std::index_sequence<Index...>) {
    return sizeof...(Index) < max_fields && ((field_name<Saved, Index> != StateType::change_log_field) && ...);
  }
  template <class T, class... Parts, std::size_t... Index>
  void add_parts(std::uint32_t owner, TypeList<Parts...>, std::index_sequence<Index...>) {
    if constexpr (Container<T>) {
      (add_part(owner, {}, 0, add<std::remove_cv_t<Parts>>()), ...);
    } else {
      (add_part(owner, field_name<T, Index>, field_offsets<T>[Index], add<std::remove_cv_t<Parts>>()), ...);
    }
  }
  std::pair<std::uint32_t, bool> find_or_add(const char* identity, std::string_view kind, std::uint32_t bytes,
                                             std::uint32_t alignment);
  void add_part(std::uint32_t owner, std::string_view name, std::size_t offset, std::uint32_t type);

  std::vector<const char*> identities_;  // For each entry of types_, a unique address that identifies its C++ type.
  std::vector<StateType> types_;
  std::vector<TypeCode> code_;
};

/// Returns the table that describes the layout of T and of every type that T contains. T is its first entry.
template <class T>
[[nodiscard]] const StateTable& state_table() {
  static const StateTable table = [] {
    StateTable built;
    built.add<T>();
    return built;
  }();
  return table;
}

}  // namespace detail

template <Persistent T>
[[nodiscard]] StateDescriptor describe_state() {
  return StateDescriptor(detail::state_table<T>().types());
}

}  // namespace lockstep
