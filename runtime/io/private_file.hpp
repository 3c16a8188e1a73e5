// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Reads files that contain secrets. Thread-safe.

#include <string>
#include <string_view>

#include "base/error.hpp"

namespace lockstep::io {

/// Returns the file's contents. Fails if the file has group or world permissions or exceeds 64 KiB. `what` describes
/// the file in error messages. A process other than root also accepts a group-readable file that root owns.
[[nodiscard]] Result<std::string> read_private_file(std::string_view what, const std::string& path);

}  // namespace lockstep::io
