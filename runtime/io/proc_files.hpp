// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Reads diagnostic values from /proc and /sys. Thread-safe.

#include <cstdint>
#include <optional>
#include <string>

namespace lockstep::io {

/// Returns the first line of a file, or nullopt if it is unreadable.
[[nodiscard]] std::optional<std::string> line_of(const std::string& path);
/// Returns the number at the start of a file.
[[nodiscard]] std::optional<std::int64_t> number_in(const std::string& path);
/// Returns the value of a "NAME: value" line, as in /proc/meminfo.
[[nodiscard]] std::optional<std::string> field_in(const std::string& path, const std::string& name);
/// Returns a numeric field of /proc/self/status.
[[nodiscard]] std::optional<std::int64_t> status_field(const std::string& name);

}  // namespace lockstep::io
