// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Reads FlatBuffers binary schemas (.bfbs). The SDK's headers do not include it, because it is slow to compile.

#include <flatbuffers/reflection.h>

#include <algorithm>
#include <cstdint>

namespace lockstep {

/// Reads the type codes of a binary schema that may be corrupt. The FlatBuffers verifier does not check enum values,
/// and the generated accessors have undefined behaviour for a value outside the enum. For such a value, these functions
/// return MaxBaseType.
inline reflection::BaseType read_type_code(const reflection::Type& type, flatbuffers::voffset_t field) {
  const int code = reinterpret_cast<const flatbuffers::Table&>(type).GetField<std::uint8_t>(field, 0);
  return static_cast<reflection::BaseType>(std::min<int>(code, reflection::MaxBaseType));
}
inline reflection::BaseType base_type_of(const reflection::Type& type) {
  return read_type_code(type, reflection::Type::VT_BASE_TYPE);
}
inline reflection::BaseType element_type_of(const reflection::Type& type) {
  return read_type_code(type, reflection::Type::VT_ELEMENT);
}

}  // namespace lockstep
