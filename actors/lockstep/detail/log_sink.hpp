// SPDX-License-Identifier: Apache-2.0
#pragma once

/// LogSink receives the output of Context::log() on the executor's thread. LogLine formats a line without allocating:
///
///     <seq> <actor type>/<key> <text>
///     4711 bank.Branch/7 rejected: account 12 has 30, wanted 50
///
/// Sorting by seq gives journal order. Control characters become spaces. A truncated line ends in "...".

#include <fmt/format.h>

#include <array>
#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>
#include <type_traits>
#include <utility>

#include "lockstep/address.hpp"
#include "lockstep/detail/format_text.hpp"
#include "lockstep/time.hpp"

namespace lockstep {

inline constexpr std::size_t max_log_line_bytes = 512;

namespace detail {

/// lockstep prints these types itself. fmt would need <fmt/chrono.h>, and would use the host's time zone.
template <class T>
concept TimeOrDuration = std::is_same_v<std::remove_cvref_t<T>, Time> ||
                         (std::is_convertible_v<T, Duration> && requires { typename std::remove_cvref_t<T>::period; });

/// Returns what fmt should print for an argument of a log line or of an invariant's details.
template <class T>
decltype(auto) printable(T&& value) {
  if constexpr (!TimeOrDuration<T>) {
    return std::forward<T>(value);
  } else if constexpr (std::is_convertible_v<T, Duration>) {
    return format_duration(value);
  } else {
    return format_time(value);
  }
}

template <class T>
using Printable = std::conditional_t<TimeOrDuration<T>, std::string, T>;

/// True if formatting a T runs no code of the application and uses no undo log.
template <class T>
inline constexpr bool has_pure_formatter =
    std::is_arithmetic_v<T> || std::is_same_v<std::decay_t<T>, char*> || std::is_same_v<std::decay_t<T>, const char*> ||
    std::is_same_v<T, std::string_view> || std::is_same_v<T, std::string> || TimeOrDuration<T>;

}  // namespace detail

class LogSink {
 public:
  /// Writes a newline-terminated line. Must not block, allocate or throw, because logging must not affect the handler.
  virtual void write(std::string_view line) = 0;

 protected:
  ~LogSink() = default;
};

class LogLine {
 public:
  LogLine(std::uint64_t seq, const char* actor_name, const Address& actor);

  /// Appends formatted text, or a placeholder if formatting fails. Enabling the log must never make a handler fail.
  template <class... Args>
  void add(fmt::format_string<Args...> format, Args&&... args) {
    append(detail::format_text(format), fmt::make_format_args(args...));
  }

  /// Returns the line with its newline. Call it after the last add().
  [[nodiscard]] std::string_view text() {
    bytes_[size_] = '\n';
    return {bytes_.data(), size_ + 1};
  }

 private:
  /// Defined in the .cpp file so that fmt's formatting code is compiled only once.
  void append(fmt::string_view format, fmt::format_args args);
  void finish_text(std::size_t bytes);

  std::array<char, max_log_line_bytes> bytes_;
  std::size_t size_ = 0;
};

}  // namespace lockstep
