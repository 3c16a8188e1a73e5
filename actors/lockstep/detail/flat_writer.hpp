// SPDX-License-Identifier: Apache-2.0
#pragma once

/// FlatWriter extends FlatBufferBuilder with operations on types that are known only at run time. Like its base, it
/// writes from back to front, so children are written before their parent. Not thread-safe.

#include <cstddef>
#include <cstdint>
#include <span>
#include <string_view>
#include <vector>

#include "lockstep/detail/flat_view.hpp"
#include "lockstep/detail/flatbuffers.hpp"

namespace lockstep::fbs {

/// The distance of a written object from the end of the buffer, or 0 for an absent object.
using Position = flatbuffers::uoffset_t;

class FlatWriter : public flatbuffers::FlatBufferBuilder {
 public:
  using Builder = flatbuffers::FlatBufferBuilder;
  using Builder::Builder;

  /// Returns the address of a written object. It is valid until the next write.
  [[nodiscard]] const std::uint8_t* address(Position object) const {
    return GetCurrentBufferPointer() + (GetSize() - object);
  }

  /// Adds `bytes` of zeros in front of the buffer, and returns their address. It is valid until the next write. The
  /// builder checks its space in every call, so an object is cheapest if it is added at once.
  [[nodiscard]] std::byte* extend(std::size_t bytes);

  Position write_string(std::string_view text);
  /// Writes a scalar or a struct.
  Position write_inline(const void* value, std::size_t bytes, std::size_t alignment);
  /// Writes a vector of scalars or structs. Aligns a byte vector to max_alignment, because it may be a nested buffer.
  Position write_vector(const void* elements, std::size_t count, std::size_t element_bytes);
  /// Writes a vector of strings, tables or union members.
  Position write_offsets(std::span<const Position> objects);

  /// Writes a byte vector that holds a complete FlatBuffer. `write_root` writes the root and returns its Position.
  template <class WriteRoot>
  Position write_nested(WriteRoot&& write_root) {
    Align(max_alignment);
    const Position end = GetSize();
    const bool deduplicated = dedup_vtables_;
    DedupVtables(false);  // A nested buffer must not refer to a vtable outside itself.
    const Position root = write_root();
    DedupVtables(deduplicated);
    if (root == 0) return 0;
    PreAlign(offset_bytes, max_alignment);
    PushElement(ReferTo(root));
    return PushElement(GetSize() - end);
  }

  /// Finishes a table that was written with extend(), and whose vtable is at the front of the buffer. If one of the
  /// `vtables` is equal, the table uses that one instead. Otherwise adds the new one to the list.
  void link_vtable(Position table, std::vector<Position>& vtables);

  /// These two functions add a field to the table that StartTable() opened.
  void add_inline(std::size_t id, const void* value, std::size_t bytes, std::size_t alignment) {
    TrackField(vtable_offset(id), write_inline(value, bytes, alignment));
  }
  void add_offset(std::size_t id, Position object) { AddOffset(vtable_offset(id), flatbuffers::Offset<void>(object)); }

  [[nodiscard]] static flatbuffers::voffset_t vtable_offset(std::size_t id) {
    return flatbuffers::FieldIndexToOffset(static_cast<flatbuffers::voffset_t>(id));
  }
  /// Returns the strictest alignment that a scalar or struct of this size can require.
  [[nodiscard]] static std::size_t alignment_of(std::size_t bytes);
};

}  // namespace lockstep::fbs
