// SPDX-License-Identifier: Apache-2.0
#pragma once

/// MessageCopier copies parts of a received message into a new one, using the type tables that `flatc --reflect-types`
/// generates. It cannot copy fields or union members that the schema does not declare, and omits them. Not thread-safe.

#include <cstddef>
#include <cstdint>
#include <optional>
#include <vector>

#include "lockstep/detail/flat_writer.hpp"
#include "lockstep/detail/flatbuffers.hpp"

namespace lockstep::fbs {

/// Describes a table, struct, union or enum. Null stands for a string or a plain scalar.
using TypeTable = const flatbuffers::TypeTable*;

/// Returns the type of a table's field, or of its elements if the field is a vector.
[[nodiscard]] TypeTable type_table_of_field(TypeTable table, std::size_t id);
/// Returns the union member that `tag` selects, or nullopt if the tag is NONE or unknown.
[[nodiscard]] std::optional<TypeTable> member_type(TypeTable members, std::uint8_t tag);

class MessageCopier {
 public:
  /// Creates a copier that writes to `writer`. It pushes temporary entries on `stack`, and leaves existing ones intact.
  MessageCopier(FlatWriter& writer, std::vector<Position>& stack) : writer_(writer), stack_(stack) {}

  /// Copies a verified table, struct, string or union. `tag` selects the member of a union.
  Position copy(TypeTable type, const void* object, std::uint8_t tag = 0);

 private:
  Position copy_table(TypeTable type, const TableView& table);
  Position copy_child(TypeTable type, const TableView& table, std::size_t id);

  FlatWriter& writer_;
  std::vector<Position>& stack_;
};

}  // namespace lockstep::fbs
