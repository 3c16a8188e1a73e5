// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Reads small text files: secrets, and the values in /proc and /sys. Thread-safe.

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "base/error.hpp"

namespace lockstep::io {

/// Returns the file's contents. Fails if the file has group or world permissions or exceeds 64 KiB. As an exception, a
/// file owned by root may be group-readable if this process is not root. `what` describes the file in error messages.
[[nodiscard]] Result<std::string> read_private_file(std::string_view what, const std::string& path);

// Reads diagnostic values from /proc and /sys. Thread-safe.

/// Returns the first line of a file, or nullopt if it is unreadable.
[[nodiscard]] std::optional<std::string> line_of(const std::string& path);
/// Returns the number at the start of a file.
[[nodiscard]] std::optional<std::int64_t> number_in(const std::string& path);
/// Returns the value of a "NAME: value" line, as in /proc/meminfo.
[[nodiscard]] std::optional<std::string> field_in(const std::string& path, const std::string& name);
/// Returns a numeric field of /proc/self/status.
[[nodiscard]] std::optional<std::int64_t> status_field(const std::string& name);

}  // namespace lockstep::io
