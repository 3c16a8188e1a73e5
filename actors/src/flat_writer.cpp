// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/flat_writer.hpp"

#include <algorithm>

namespace lockstep::fbs {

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
  for (auto object = objects.rbegin(); object != objects.rend(); ++object)
    PushElement(*object == 0 ? 0U : ReferTo(*object));
  return PushElement(static_cast<std::uint32_t>(objects.size()));
}

std::size_t FlatWriter::alignment_of(std::size_t bytes) {
  return std::min(bytes & -bytes, max_alignment);
}

}  // namespace lockstep::fbs
