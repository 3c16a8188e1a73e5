// SPDX-License-Identifier: Apache-2.0
#pragma once

/// TableEncoder writes one message from arguments that field_arguments.hpp accepts. The encoding is deterministic:
/// children are written in field order, and default values are written explicitly.
///
/// Messages are not built by the generated Create functions, which abort the process if a required field is absent, and
/// which add each field on its own. A table has the bytes that those functions would give it.

#include <algorithm>
#include <array>
#include <cstring>
#include <numeric>
#include <span>
#include <string>
#include <vector>

#include "lockstep/detail/assert.hpp"
#include "lockstep/detail/field_arguments.hpp"
#include "lockstep/detail/flatbuffers.hpp"
#include "lockstep/detail/message_copier.hpp"
#include "lockstep/detail/message_nans.hpp"
#include "lockstep/trap.hpp"

namespace lockstep::detail {

/// Returns a dummy argument for a Create function that flatc generated. find_field_ids() needs every field to be
/// written, and Create would omit a field whose argument is null or empty.
template <class Field>
Field placeholder(fbs::Position any_object) {
  if constexpr (std::is_pointer_v<Field>) {
    static const std::remove_pointer_t<Field> zeros;
    return &zeros;
  } else if constexpr (instance_of<Field, flatbuffers::Offset>) {
    return any_object;
  } else if constexpr (instance_of<Field, std::optional>) {
    return Inner<Field>{};
  } else {
    return {};
  }
}

/// Returns the field id of each parameter of `create`. A deprecated field has an id but no parameter. To find such
/// fields, this function builds a table with every parameter set, and looks for the gaps in its vtable.
template <class Table, class... Fields>
auto find_field_ids(Table (*create)(flatbuffers::FlatBufferBuilder&, Fields...), std::size_t declared_fields) {
  std::array<std::size_t, sizeof...(Fields)> ids{};
  std::iota(ids.begin(), ids.end(), 0U);
  if (declared_fields == ids.size()) return ids;
  fbs::FlatWriter writer;
  writer.ForceDefaults(true);
  [[maybe_unused]] const fbs::Position any_object = writer.write_string("");
  const fbs::TableView view(writer.address(create(writer, placeholder<Fields>(any_object)...).o));
  std::size_t next = 0;
  for (std::size_t& id : ids) {
    while (view.field(next) == nullptr) ++next;
    id = next++;
  }
  return ids;
}

/// Holds the elements of unfinished vectors, and the vtables so far. It is reused for every message, so it rarely
/// allocates.
struct EncoderScratch {
  std::vector<fbs::Position> positions;
  std::vector<std::byte> elements;
  std::vector<fbs::Position> vtables;
};

/// Says how a table stores a parameter of its Create function. This is the case of a scalar. The fields of a table are
/// sorted by `width`. value() takes the field's own position.
template <class Field>
struct StoredField {
  using Value = Field;
  static constexpr std::size_t width = sizeof(Field);
  static constexpr bool may_be_required = false;
  static bool is_present(Field) { return true; }
  static Field value(Field field, fbs::Position) { return field; }
};
template <class Scalar>
struct StoredField<std::optional<Scalar>> : StoredField<Scalar> {
  static bool is_present(const std::optional<Scalar>& field) { return field.has_value(); }
  static Scalar value(const std::optional<Scalar>& field, fbs::Position) { return *field; }
};
template <class Struct>
struct StoredField<const Struct*> {
  using Value = Struct;
  static constexpr std::size_t width = fbs::offset_bytes;
  static constexpr bool may_be_required = true;
  static bool is_present(const Struct* field) { return field != nullptr; }
  static const Struct& value(const Struct* field, fbs::Position) { return *field; }
};
template <class Object>
struct StoredField<flatbuffers::Offset<Object>> {
  using Value = std::uint32_t;
  static constexpr std::size_t width = fbs::offset_bytes;
  static constexpr bool may_be_required = true;
  static bool is_present(flatbuffers::Offset<Object> field) { return field.o != 0; }
  static Value value(flatbuffers::Offset<Object> field, fbs::Position position) { return position - field.o; }
};

/// The space that the fields of a table need so far.
struct TableExtent {
  fbs::Position end;
  std::size_t alignment = fbs::offset_bytes;

  /// Sets the `position` of a field if it is present and has this `width`.
  template <std::size_t width, class Field>
  [[gnu::always_inline]] void place(const Field& field, fbs::Position& position) {
    using Stored = StoredField<Field>;
    if constexpr (Stored::width == width) {
      if (!Stored::is_present(field)) return;
      using Value = typename Stored::Value;
      end = static_cast<fbs::Position>(fbs::align_up(end, alignof(Value)) + sizeof(Value));
      alignment = std::max(alignment, alignof(Value));
      position = end;
    }
  }
};

class TableEncoder {
  using Position = fbs::Position;

 public:
  TableEncoder(fbs::FlatWriter& writer, EncoderScratch& scratch, std::size_t max_bytes)
      : writer_(writer), scratch_(scratch), max_bytes_(max_bytes) {
    scratch.positions.clear();
    scratch.vtables.clear();
  }

  /// Writes an M and finishes the buffer. Traps if the message is invalid or too large.
  template <class M, class... Args>
  void finish(const Args&... args) {
    writer_.Finish(flatbuffers::Offset<M>(as_root<M>(write_table<M>(args...))));
  }

  template <class T>
  static const auto& field_ids() {
    static const auto ids = find_field_ids(T::Traits::Create, T::MiniReflectTypeTable()->num_elems);
    return ids;
  }

 private:
  template <class, bool>
  friend class ErasedField;

  /// Describes the union field being written. Other fields ignore it.
  struct UnionField {
    fbs::TypeTable members = nullptr;
    std::uint8_t tag = 0;
    Position tags = 0;  ///< For a vector of unions: the vector that holds each element's type tag.
  };
  using UnionValue = flatbuffers::Offset<void>;
  template <class T>
  static constexpr bool has_key = requires(const T* object) { object->KeyCompareLessThan(object); };

  template <class T, class... Args>
  Position write_table(const Args&... args) {
    if constexpr (is_whole_message<T, Args...>) {
      return write_object(args...);
    } else {
      return write_fields<T>(std::index_sequence_for<Args...>(), args...);
    }
  }

  template <class T, std::size_t... is, class... Args>
  Position write_fields(std::index_sequence<is...>, const Args&... args) {
    [[maybe_unused]] FieldsOf<T> fields;
    ((std::get<is>(fields) = make<std::tuple_element_t<is, FieldsOf<T>>>(args, union_field<T, is>(fields))), ...);
    return add_table(field_ids<T>().data(), std::index_sequence<is...>(), std::get<is>(fields)...);
  }

  /// Adds a table and its vtable to the buffer at once. `ids` has the id of each field, in ascending order.
  template <std::size_t... is, class... Fields>
  Position add_table([[maybe_unused]] const std::size_t* ids, std::index_sequence<is...>, const Fields&... fields) {
    const Position start = writer_.GetSize();
    TableExtent extent{start};
    [[maybe_unused]] std::array<Position, sizeof...(is)> positions{};
    // Use the order of the generated code, which minimises padding: widest first, then by descending id.
    [[maybe_unused]] constexpr std::size_t last = sizeof...(is) - 1;
    [[maybe_unused]] const auto all = std::tie(fields...);
    (extent.place<8>(std::get<last - is>(all), positions[last - is]), ...);
    (extent.place<4>(std::get<last - is>(all), positions[last - is]), ...);
    (extent.place<2>(std::get<last - is>(all), positions[last - is]), ...);
    (extent.place<1>(std::get<last - is>(all), positions[last - is]), ...);
    const auto table = static_cast<Position>(fbs::align_up(extent.end, fbs::offset_bytes) + fbs::offset_bytes);
    LOCKSTEP_ASSERT(table - start <= UINT16_MAX, "the fields of a table must take less than 64 KiB");

    std::size_t entries = 0;
    ((entries = StoredField<Fields>::is_present(fields) ? ids[is] + 1 : entries), ...);
    const std::size_t vtable_bytes = fbs::TableView::vtable_header_bytes + 2 * entries;
    std::byte* const vtable = writer_.extend(vtable_bytes + (table - start));
    writer_.TrackMinAlign(extent.alignment);
    fbs::store(vtable, static_cast<std::uint16_t>(vtable_bytes));
    fbs::store(vtable + 2, static_cast<std::uint16_t>(table - start));
    (store_field(fields, ids[is], positions[is], table, vtable, vtable + vtable_bytes), ...);
    writer_.link_vtable(table, scratch_.vtables);
    return table;
  }

  template <class Field>
  [[gnu::always_inline]] void store_field(const Field& field, std::size_t id, Position position, Position table,
                                          std::byte* vtable, std::byte* object) {
    using Stored = StoredField<Field>;
    if (Stored::is_present(field)) {
      fbs::store(vtable + fbs::TableView::vtable_header_bytes + 2 * id, static_cast<std::uint16_t>(table - position));
      fbs::store(object + (table - position), Stored::value(field, position));
    } else if (Stored::may_be_required) {
      needs_check_ = true;
    }
  }

  template <class T, std::size_t i>
  UnionField union_field(const FieldsOf<T>& fields) {
    using Field = std::tuple_element_t<i, FieldsOf<T>>;
    if constexpr (std::same_as<Field, UnionValue>) {
      return {.members = fbs::type_table_of_field(T::MiniReflectTypeTable(), field_ids<T>()[i]),
              .tag = static_cast<std::uint8_t>(std::get<i - 1>(fields))};
    } else if constexpr (std::same_as<Field, flatbuffers::Offset<flatbuffers::Vector<UnionValue>>>) {
      needs_check_ = true;
      return {.members = fbs::type_table_of_field(T::MiniReflectTypeTable(), field_ids<T>()[i]),
              .tags = std::get<i - 1>(fields).o};
    } else {
      return {};
    }
  }

  /// Converts a caller's argument to the value that FlatBuffers stores in a field or vector element. A string, vector
  /// or table is first written to the buffer, and the result is then its offset.
  template <class Field, class Arg>
  Field make(const Arg& value, const UnionField& context) {
    if constexpr (std::is_pointer_v<Arg>) {
      if (value == nullptr) return Field();
    } else if constexpr (MaybeValue<Arg>) {
      if (!value.has_value()) return Field();
    }
    if constexpr (is_scalar_field<Field>) {
      return static_cast<Field>(value);
    } else if constexpr (IsErased<Arg>) {
      return value.make(*this, context);
    } else if constexpr (OmitsField<Arg>) {
      return Field();
    } else if constexpr (BuildsField<Arg, Field>) {
      return value(static_cast<flatbuffers::FlatBufferBuilder&>(writer_));
    } else if constexpr (MaybeValue<Arg>) {
      return make<Field>(*value, context);
    } else if constexpr (instance_of<Arg, std::variant>) {
      return std::visit([&](const auto& held) { return this->make<Field>(held, context); }, value);
    } else if constexpr (instance_of<Field, std::optional>) {
      return static_cast<Inner<Field>>(value);
    } else if constexpr (std::is_pointer_v<Field>) {
      return &value;
    } else if constexpr (std::same_as<Field, UnionValue>) {
      return write_member(value, context);
    } else if constexpr (instance_of<Inner<Field>, flatbuffers::Vector>) {
      return write_vector<Inner<Inner<Field>>>(value, context);
    } else {
      return write_object(value);
    }
  }

  static std::string_view text_of(std::string_view text) { return text; }
  static std::string_view text_of(const flatbuffers::String& text) { return text.string_view(); }

  template <class Arg>
  Position write_object(const Arg& value) {
    if constexpr (StringArgument<Arg>) {
      return writer_.write_string(text_of(value));
    } else if constexpr (instance_of<Arg, TableArguments>) {
      return std::apply([&](const auto&... args) { return this->write_table<typename Arg::Table>(args...); },
                        value.fields);
    } else {
      // The copy omits union values of unknown type. Such a field may be required, so verify the result.
      needs_check_ = true;
      return fbs::MessageCopier(writer_, scratch_.positions).copy(Arg::MiniReflectTypeTable(), &value);
    }
  }

  template <class Arg>
  Position write_member(const Arg& value, const UnionField& field) {
    if constexpr (std::same_as<Arg, const void*>) {
      needs_check_ = true;
      return fbs::MessageCopier(writer_, scratch_.positions).copy(field.members, value, field.tag);
    } else {
      fbs::TypeTable type = nullptr;
      if constexpr (!StringArgument<Arg>) type = TableOf<Arg>::type::MiniReflectTypeTable();
      if (fbs::member_type(field.members, field.tag) != type)
        trap(TrapKind::misuse, "a union's value must have the type that the preceding argument names");
      return write_object(value);
    }
  }

  template <class Element, class Arg>
  Position write_vector(const Arg& value, const UnionField& context) {
    using Plain = std::remove_const_t<std::remove_pointer_t<Element>>;
    if constexpr (TableArgument<Arg>) {
      return writer_.write_nested([&] { return as_root<typename TableOf<Arg>::type>(write_object(value)); });
    } else if constexpr (StringArgument<Arg>) {
      return writer_.write_vector(text_of(value).data(), text_of(value).size(), 1);
    } else if constexpr (instance_of<Element, flatbuffers::Offset>) {
      return write_objects<Element>(value, context);
    } else if constexpr (instance_of<Arg, flatbuffers::Vector>) {
      return writer_.write_vector(value.Data(), value.size(), sizeof(Plain));
    } else if constexpr (std::convertible_to<const Arg&, std::span<const Plain>> && !has_key<Plain>) {
      const std::span<const Plain> elements = value;
      return writer_.write_vector(elements.data(), elements.size(), sizeof(Plain));
    } else {
      scratch_.elements.clear();
      for_each(value, [&](const auto& each) { this->append(this->make<Element>(each, {})); });
      const std::span elements(reinterpret_cast<Plain*>(scratch_.elements.data()),
                               scratch_.elements.size() / sizeof(Plain));
      if constexpr (has_key<Plain>) sort_structs(elements);
      return writer_.write_vector(elements.data(), elements.size(), sizeof(Plain));
    }
  }

  template <class T>
  void append(const T& element) {
    if constexpr (std::is_pointer_v<T>) {
      if (element == nullptr) trap_absent_element();
      append(*element);
    } else {
      const std::size_t used = scratch_.elements.size();
      if (used > max_bytes_) trap(TrapKind::effect_bytes, "message_bytes", max_bytes_);
      scratch_.elements.resize(used + sizeof element);
      std::memcpy(scratch_.elements.data() + used, &element, sizeof element);
    }
  }

  template <class Element, class Arg>
  Position write_objects(const Arg& value, UnionField context) {
    constexpr bool of_unions = std::same_as<Element, UnionValue>;
    std::vector<Position>& stack = scratch_.positions;
    const std::size_t first = stack.size();
    for_each(value, [&](const auto& each) {
      if constexpr (of_unions) context.tag = tag_at(context.tags, stack.size() - first);
      stack.push_back(this->make<Element>(each, context).o);
      if (stack.back() == 0 && (!of_unions || fbs::member_type(context.members, context.tag))) trap_absent_element();
    });
    const std::span objects = std::span(stack).subspan(first);
    if constexpr (has_key<Inner<Element>> && !instance_of<Arg, flatbuffers::Vector>)
      sort_tables<Inner<Element>>(objects);
    const Position vector = writer_.write_offsets(objects);
    stack.resize(first);
    return vector;
  }

  [[nodiscard]] std::uint8_t tag_at(Position tags, std::size_t index) const {
    const auto all = tags == 0 ? std::span<const std::byte>() : fbs::VectorView(writer_.address(tags)).bytes();
    if (index >= all.size()) trap(TrapKind::misuse, "a vector of unions needs one type for each value");
    return static_cast<std::uint8_t>(all[index]);
  }

  [[noreturn]] static void trap_absent_element() { trap(TrapKind::misuse, "a vector element must not be absent"); }

  template <class Arg, class Visit>
  static void for_each(const Arg& elements, const Visit& visit) {
    if constexpr (instance_of<Arg, std::tuple>) {
      std::apply([&](const auto&... each) { (visit(each), ...); }, elements);
    } else if constexpr (instance_of<Arg, flatbuffers::Vector>) {
      for (flatbuffers::uoffset_t i = 0; i < elements.size(); ++i) visit(elements.Get(i));
    } else if constexpr (std::ranges::range<const Arg>) {
      for (auto&& each : elements) visit(each);
    } else {
      for (auto&& each : Arg(elements)) visit(each);  // A filter_view cannot be iterated while it is const.
    }
  }

  /// Orders elements by key, as FlatBuffers' LookupByKey() requires. `on_tie` decides between equal keys, so that the
  /// order does not depend on the standard library.
  template <class T>
  static bool key_less(const T* a, const T* b, bool on_tie) {
    return a->KeyCompareLessThan(b) || (!b->KeyCompareLessThan(a) && on_tie);
  }
  /// Uses heapsort, which stays in bounds even if a NaN key makes the order inconsistent.
  template <class T, class Less>
  static void sort(std::span<T> elements, const Less& less) {
    std::make_heap(elements.begin(), elements.end(), less);
    std::sort_heap(elements.begin(), elements.end(), less);
  }
  template <class T>
  static void sort_structs(std::span<T> structs) {
    for (const T& each : structs) canonicalise_message(&each);  // Their bytes decide ties.
    sort(structs, [](const T& a, const T& b) { return key_less(&a, &b, std::memcmp(&a, &b, sizeof a) < 0); });
  }
  template <class T>
  void sort_tables(std::span<Position> tables) const {
    for (const Position each : tables) checked<T>(each);  // A string key must be present before it is compared.
    sort(tables, [&](Position a, Position b) { return key_less(table_at<T>(a), table_at<T>(b), a < b); });
  }

  template <class T>
  [[nodiscard]] const T* table_at(Position position) const {
    return reinterpret_cast<const T*>(writer_.address(position));
  }

  /// Completes the root table of a message or of a nested buffer, and returns its `position`.
  template <class T>
  [[gnu::always_inline]] Position as_root(Position position) {
    checked<T>(position);
    if constexpr (!FreeOfFloats<T>) canonicalise_message(table_at<T>(position));
    return position;
  }

  /// Returns `position`, or traps if the table there is invalid. Uses the generated verifier, because nothing else here
  /// knows which fields are required.
  template <class T>
  Position checked(Position position) const {
    if (!needs_check_) return position;
    flatbuffers::Verifier::Options options = verifier_options(writer_.GetSize());
    options.check_alignment = false;  // The start of an unfinished buffer is not aligned.
    options.check_nested_flatbuffers = false;
    flatbuffers::Verifier verifier(writer_.GetCurrentBufferPointer(), writer_.GetSize(), options);
    if (table_at<T>(position)->Verify(verifier)) return position;
    static const std::string what =
        std::string(T::GetFullyQualifiedName()) + " lacks a required field or has a malformed one";
    trap(TrapKind::misuse, what.c_str());
  }

  fbs::FlatWriter& writer_;
  EncoderScratch& scratch_;
  std::size_t max_bytes_;
  /// True if the finished table must be verified, for example because an omitted field may be a required one.
  bool needs_check_ = false;
};

}  // namespace lockstep::detail
