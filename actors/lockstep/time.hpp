// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Time and Duration, and their text. Both count nanoseconds in 64 bits. A message holds them as `lockstep.Time` and
/// `lockstep.Duration`. All functions are pure, so handlers can use them.

#include <chrono>
#include <optional>
#include <string>
#include <string_view>

namespace lockstep {

/// An instant between the years 1677 and 2262, in nanoseconds since the Unix epoch, without leap seconds.
using Time = std::chrono::sys_time<std::chrono::nanoseconds>;
/// A signed difference between two values of Time. Coarser integer durations, such as `5s`, convert implicitly.
using Duration = std::chrono::nanoseconds;

/// Returns text such as "2026-01-07T10:00:03.250000000Z" (RFC 3339). Such texts sort in the order of their times.
[[nodiscard]] std::string format_time(Time time);
/// Parses an RFC 3339 time, which must have a zone. Never rounds. Returns nullopt for invalid text, for a leap second,
/// and for a time that Time cannot hold.
[[nodiscard]] std::optional<Time> parse_time(std::string_view text);

/// Returns text such as "PT1H30M" (RFC 3339, appendix A). As in ISO 8601, it can have a sign and a fraction:
/// "-PT0.25S".
[[nodiscard]] std::string format_duration(Duration duration);
/// Parses such text, which may also have weeks and days of 24 hours. Never rounds. Returns nullopt for invalid text,
/// for months and years, and for a duration that Duration cannot hold.
[[nodiscard]] std::optional<Duration> parse_duration(std::string_view text);

}  // namespace lockstep
