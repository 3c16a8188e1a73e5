// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Reads files that contain secrets. Thread-safe.

#include <string>
#include <string_view>

#include "base/error.hpp"

namespace lockstep::io {

/// Returns the file's contents. Fails if the file has group or world permissions or exceeds 64 KiB. As an exception, a
/// file owned by root may be group-readable if this process is not root. `what` describes the file in error messages.
[[nodiscard]] Result<std::string> read_private_file(std::string_view what, const std::string& path);

}  // namespace lockstep::io
