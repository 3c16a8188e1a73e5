// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The operator log has one entry per event: "2026-01-07T10:36:02.118Z info node: text". Do not use it on the hot path.
/// Entries are written directly to stderr until start_log() is called. All other functions are thread-safe.

#include <fmt/format.h>

#include <cstdint>
#include <string>
#include <string_view>

#include "base/error.hpp"

namespace lockstep {

enum class LogLevel { debug, info, warning, error };
enum class LogFormat { text, json };

void log_line(LogLevel level, std::string_view subject, std::string_view text);
/// Logs at level info, and may use a part of the log's queue that no other entry can fill. The caller must bound the
/// rate of these entries.
void log_with_reserve(std::string_view subject, std::string_view text);

template <class... Args>
void log(LogLevel level, std::string_view subject, fmt::format_string<Args...> format, Args&&... args) {
  log_line(level, subject, fmt::format(format, std::forward<Args>(args)...));
}

/// Directs entries of at least `level` to the file `path`, or to stderr if `path` is empty. From then on, the log and
/// the standard C and C++ output streams drop lines instead of blocking. Call once, before other threads start.
[[nodiscard]] Result<void> start_log(LogLevel level, LogFormat format, const std::string& path);

/// Reopens the log file before the next entry is written. If that fails, the old file stays in use.
void reopen_log();
/// Returns true if the latest attempt to reopen the log file has failed.
[[nodiscard]] bool has_log_reopening_failed();

/// Waits until queued lines are written, for at most one second per destination. Call before the process ends or calls
/// exec. Async-signal-safe.
void flush_log();

/// Returns a descriptor for crash reports that cannot use log(), which allocates memory. Async-signal-safe.
[[nodiscard]] int crash_report_descriptor();

[[nodiscard]] std::uint64_t dropped_log_lines();

}  // namespace lockstep
