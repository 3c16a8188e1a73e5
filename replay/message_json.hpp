// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Converts messages to and from JSON, as specified in docs/reference/messages.md. The converter of the FlatBuffers
/// library is not used, because it rounds floating-point numbers, prints invalid JSON and drops unknown data.
/// Thread-safe.

#include <cstddef>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/error.hpp"
#include "lockstep/detail/message_types.hpp"

namespace lockstep::fbs {

/// Returns a message as one line of JSON. The payload must have passed verify_message().
[[nodiscard]] std::string message_to_json(const Object& type, std::span<const std::byte> payload);

/// Returns a payload that passes verify_message(), or a `usage` error that names the invalid field.
[[nodiscard]] Result<std::vector<std::byte>> message_from_json(const Object& type, std::string_view text);

}  // namespace lockstep::fbs
