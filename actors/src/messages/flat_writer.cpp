// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/flat_writer.hpp"

#include <algorithm>
#include <cstring>

namespace lockstep::fbs {

[[gnu::flatten]] std::byte* FlatWriter::extend(std::size_t bytes) {
  // Pad() would store one byte at a time.
  static constexpr std::uint8_t zeros[1024] = {};
  for (; bytes > sizeof zeros; bytes -= sizeof zeros) PushBytes(zeros, sizeof zeros);
  PushBytes(zeros, bytes);
  return reinterpret_cast<std::byte*>(GetCurrentBufferPointer());
}

/// A string is its length, its text, a zero, and padding.
[[gnu::flatten]] Position FlatWriter::write_string(std::string_view text) {
  const std::size_t start = GetSize();
  const std::size_t end = align_up(start + text.size() + 1, offset_bytes) + offset_bytes;
  std::byte* const string = extend(end - start);
  TrackMinAlign(offset_bytes);
  store(string, static_cast<std::uint32_t>(text.size()));
  if (!text.empty()) std::memcpy(string + offset_bytes, text.data(), text.size());
  return static_cast<Position>(end);
}

Position FlatWriter::write_inline(const void* value, std::size_t bytes, std::size_t alignment) {
  Align(alignment);
  PushBytes(static_cast<const std::uint8_t*>(value), bytes);
  return GetSize();
}

Position FlatWriter::write_vector(const void* elements, std::size_t count, std::size_t element_bytes) {
  const std::size_t bytes = count * element_bytes;
  PreAlign(bytes, element_bytes == 1 ? max_alignment : std::max(alignment_of(element_bytes), offset_bytes));
  PushBytes(static_cast<const std::uint8_t*>(elements), bytes);
  return PushElement(static_cast<std::uint32_t>(count));
}

Position FlatWriter::write_offsets(std::span<const Position> objects) {
  const std::size_t start = GetSize();
  const auto vector = static_cast<Position>(align_up(start, offset_bytes) + (objects.size() + 1) * offset_bytes);
  std::byte* element = extend(vector - start);
  TrackMinAlign(offset_bytes);
  store(element, static_cast<std::uint32_t>(objects.size()));
  Position position = vector;
  for (const Position object : objects) {
    element += offset_bytes;
    position -= Position{offset_bytes};
    if (object != 0) store(element, position - object);
  }
  return vector;
}

[[gnu::flatten]] void FlatWriter::link_vtable(Position table, std::vector<Position>& vtables) {
  const Position added = GetSize();
  std::byte* const front = reinterpret_cast<std::byte*>(GetCurrentBufferPointer());
  const std::size_t bytes = added - table;
  const auto is_equal = [&](Position earlier) {
    const std::byte* const other = front + (added - earlier);
    // The first word holds the sizes of the vtable and of its table.
    return load<std::uint32_t>(other) == load<std::uint32_t>(front) && std::memcmp(other, front, bytes) == 0;
  };
  const auto equal = dedup_vtables_ ? std::ranges::find_if(vtables, is_equal) : vtables.end();
  const Position vtable = equal == vtables.end() ? added : *equal;
  store(front + bytes, static_cast<std::int32_t>(vtable - table));
  if (vtable == added) {
    vtables.push_back(added);
  } else {
    PopBytes(bytes);
  }
}

std::size_t FlatWriter::alignment_of(std::size_t bytes) {
  return std::min(bytes & -bytes, max_alignment);
}

}  // namespace lockstep::fbs
