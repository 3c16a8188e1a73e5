// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The operator log writes one line per event to stderr: "2026-01-07T10:36:02.118Z info node: text". Do not use it on
/// the hot path. It is thread-safe, because each line is a single write(2).

#include <fmt/format.h>

#include <string_view>

namespace lockstep {

enum class LogLevel { info, warning, error };

void log_line(LogLevel level, std::string_view subject, std::string_view text);

template <class... Args>
void log(LogLevel level, std::string_view subject, fmt::format_string<Args...> format, Args&&... args) {
  log_line(level, subject, fmt::format(format, std::forward<Args>(args)...));
}

}  // namespace lockstep
