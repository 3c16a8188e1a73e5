// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/message_nans.hpp"

#include <flatbuffers/minireflect.h>

#include "lockstep/detail/canonical_nan.hpp"

namespace lockstep::fbs {
namespace {

/// Returns the writable object that the offset at `at` refers to.
std::byte* follow_writable(std::byte* at) {
  return at + load<std::uint32_t>(at);
}

/// Handles `count` consecutive values of field `id`, which is not a union.
void canonicalise_values(TypeTable owner, std::size_t id, std::byte* first, std::size_t count) {
  const auto base = static_cast<flatbuffers::ElementaryType>(owner->type_codes[id].base_type);
  if (base == flatbuffers::ET_FLOAT) {
    for (std::size_t i = 0; i < count; ++i) detail::canonicalise_nan<float>(first + i * sizeof(float));
  } else if (base == flatbuffers::ET_DOUBLE) {
    for (std::size_t i = 0; i < count; ++i) detail::canonicalise_nan<double>(first + i * sizeof(double));
  } else if (base == flatbuffers::ET_SEQUENCE) {
    const TypeTable type = type_table_of_field(owner, id);
    const std::size_t bytes = flatbuffers::InlineSize(base, type);
    for (std::size_t i = 0; i < count; ++i) {
      std::byte* const at = first + i * bytes;
      canonicalise_nans(type, type->st == flatbuffers::ST_STRUCT ? at : follow_writable(at));
    }
  }
}

void canonicalise_member(TypeTable members, std::uint8_t tag, std::byte* offset) {
  if (const TypeTable type = member_type(members, tag).value_or(nullptr))
    canonicalise_nans(type, follow_writable(offset));
}

void canonicalise_field(TypeTable type, const TableView& table, std::size_t id) {
  auto* first = const_cast<std::byte*>(table.field(id));
  if (first == nullptr) return;
  const flatbuffers::TypeCode code = type->type_codes[id];
  std::size_t count = 1;
  if (code.is_repeating) {
    count = VectorView(follow(first)).size();
    first = follow_writable(first) + offset_bytes;
  }
  const TypeTable child = code.base_type == flatbuffers::ET_SEQUENCE ? type_table_of_field(type, id) : nullptr;
  if (child == nullptr || child->st != flatbuffers::ST_UNION) return canonicalise_values(type, id, first, count);
  if (!code.is_repeating) return canonicalise_member(child, table.tag(id), first);
  const auto tags = table.tags(id);
  for (std::size_t i = 0; i < count && i < tags.size(); ++i)
    canonicalise_member(child, tags[i], first + i * offset_bytes);
}

}  // namespace

void canonicalise_nans(TypeTable type, std::byte* object) {
  if (type->st == flatbuffers::ST_TABLE) {
    for (std::size_t id = 0; id < type->num_elems; ++id) canonicalise_field(type, TableView(object), id);
    return;
  }
  const std::int16_t* array_size = type->array_sizes;
  for (std::size_t id = 0; id < type->num_elems; ++id) {
    std::size_t count = 1;
    if (type->type_codes[id].is_repeating) count = static_cast<std::uint16_t>(*array_size++);
    canonicalise_values(type, id, object + type->values[id], count);
  }
}

}  // namespace lockstep::fbs
