// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/message_copier.hpp"

#include <flatbuffers/minireflect.h>

#include <algorithm>

namespace lockstep::fbs {
namespace {

/// Returns the size of a field or of its elements, or 0 if they are stored as offsets.
std::size_t inline_bytes(TypeTable table, std::size_t id) {
  const auto base = static_cast<flatbuffers::ElementaryType>(table->type_codes[id].base_type);
  const TypeTable type = type_table_of_field(table, id);
  if (base == flatbuffers::ET_STRING || (base == flatbuffers::ET_SEQUENCE && type->st != flatbuffers::ST_STRUCT))
    return 0;
  return flatbuffers::InlineSize(base, type);
}

}  // namespace

TypeTable type_table_of_field(TypeTable table, std::size_t id) {
  const int index = table->type_codes[id].sequence_ref;
  return index < 0 ? nullptr : table->type_refs[index]();
}

std::optional<TypeTable> member_type(TypeTable members, std::uint8_t tag) {
  const auto index = static_cast<std::size_t>(flatbuffers::LookupEnum(tag, members->values, members->num_elems));
  if (tag == 0 || index >= members->num_elems) return std::nullopt;
  return type_table_of_field(members, index);
}

Position MessageCopier::copy(TypeTable type, const void* object, std::uint8_t tag) {
  if (type == nullptr) return writer_.write_string(VectorView(object).text());
  if (type->st == flatbuffers::ST_TABLE) return copy_table(type, TableView(object));
  if (type->st == flatbuffers::ST_UNION) {
    const std::optional<TypeTable> member = member_type(type, tag);
    return member ? copy(*member, object) : 0;
  }
  const std::size_t bytes = flatbuffers::InlineSize(flatbuffers::ET_SEQUENCE, type);
  return writer_.write_inline(object, bytes, FlatWriter::alignment_of(bytes));
}

Position MessageCopier::copy_table(TypeTable type, const TableView& table) {
  const std::size_t count = std::min(type->num_elems, table.entries());
  const std::size_t first = stack_.size();
  for (std::size_t id = 0; id < count; ++id) stack_.push_back(copy_child(type, table, id));
  const Position start = writer_.StartTable();
  for (std::size_t id = 0; id < count; ++id) {
    const std::size_t bytes = type->type_codes[id].is_repeating ? 0 : inline_bytes(type, id);
    if (bytes == 0) {
      writer_.add_offset(id, stack_[first + id]);
    } else if (const std::byte* const value = table.field(id)) {
      writer_.add_inline(id, value, bytes, FlatWriter::alignment_of(bytes));
    }
  }
  stack_.resize(first);
  return writer_.EndTable(start);
}

/// Copies the string, vector or table that field `id` points to, and returns the position of the copy. Returns 0 if the
/// field is absent or is stored in the table itself.
Position MessageCopier::copy_child(TypeTable type, const TableView& table, std::size_t id) {
  const std::byte* const field = table.field(id);
  if (field == nullptr) return 0;
  const std::size_t bytes = inline_bytes(type, id);
  const TypeTable child = type_table_of_field(type, id);
  const bool is_union = child != nullptr && child->st == flatbuffers::ST_UNION;
  if (!type->type_codes[id].is_repeating)
    return bytes != 0 ? 0 : copy(child, follow(field), is_union ? table.tag(id) : std::uint8_t{0});

  const VectorView vector(follow(field));
  if (bytes != 0) return writer_.write_vector(vector.data(), vector.size(), bytes);
  const std::size_t first = stack_.size();
  for (std::size_t i = 0; i < vector.size(); ++i) {
    const std::uint8_t tag = is_union ? table.tags(id)[i] : std::uint8_t{0};
    stack_.push_back(copy(child, follow(vector.data() + i * offset_bytes), tag));
  }
  const Position copied = writer_.write_offsets(std::span(stack_).subspan(first));
  stack_.resize(first);
  return copied;
}

}  // namespace lockstep::fbs
