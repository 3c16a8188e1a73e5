// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Verifies an untrusted message against its schema. The verifier that flatc generates is not sufficient for this:
///
/// * It resets its depth limit in each nested buffer, so a recursive schema lets a client overflow the stack.
/// * It does not limit the sharing of vectors and strings, so a small message can take very long to read.
/// * It accepts a FlexBuffer with an unterminated key, or with fewer keys than values.
/// * It skips deprecated fields, which lockstep prints and forwards.

#include <cstddef>
#include <span>

#include "lockstep/detail/message_types.hpp"

namespace lockstep::fbs {

/// Returns true if all of `payload` is safe to read as a `type`, within max_message_depth and max_message_expansion.
/// Takes time linear in the size of the payload and does not allocate. Thread-safe.
[[nodiscard]] bool verify_message(const Object& type, std::span<const std::byte> payload);

}  // namespace lockstep::fbs
