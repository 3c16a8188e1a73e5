// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Reduces FlatBuffers binary schemas (.bfbs) to the parts that determine how messages are read. All functions are
/// pure.

#include <cstddef>
#include <map>
#include <span>
#include <string>
#include <vector>

namespace lockstep::detail {

/// Merges valid binary schemas into one. The result omits comments, file names, root types, services, attributes that
/// affect only generated code, and deprecated fields at the end of a table. Its bytes do not depend on the order of
/// `schemas` or of their declarations, or on the version of flatc.
[[nodiscard]] std::vector<std::byte> canonical_schema(std::span<const std::span<const std::byte>> schemas);

/// Describes each type, field and enum value of a binary schema that passed the FlatBuffers verifier. An example entry
/// is {"type bank.Deposit: field amount", "long, id 1"}.
[[nodiscard]] std::map<std::string, std::string> schema_properties(std::span<const std::byte> schema);

}  // namespace lockstep::detail
