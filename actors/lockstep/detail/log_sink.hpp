// SPDX-License-Identifier: Apache-2.0
#pragma once

/// LogSink receives the output of Context::log() on the executor's thread. LogLine formats a line without allocating:
///
///     <seq> <actor type>/<key> <text>
///     4711 bank.Branch/7 rejected: account 12 has 30, wanted 50
///
/// Sorting by seq gives journal order. Control characters become spaces. A truncated line ends in "...".

#include <fmt/format.h>

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <string_view>
#include <utility>

#include "lockstep/address.hpp"

namespace lockstep {

inline constexpr std::size_t max_log_line_bytes = 512;

class LogSink {
 public:
  /// Writes a newline-terminated line. Must not block, allocate or throw, because logging must not affect the handler.
  virtual void write(std::string_view line) = 0;

 protected:
  ~LogSink() = default;
};

class LogLine {
 public:
  LogLine(std::uint64_t seq, const char* actor_name, std::uint64_t key) { add("{} {}/{} ", seq, actor_name, key); }

  /// Appends formatted text, or a placeholder if formatting throws. Enabling the log must never cause a trap.
  template <class... Args>
  void add(fmt::format_string<Args...> format, Args&&... args) {
    const std::size_t available = max_log_line_bytes - 1 - size_;
    try {
      const auto added = fmt::format_to_n(bytes_.data() + size_, available, format, std::forward<Args>(args)...);
      finish_text(added.size);
    } catch (...) {
      finish_text(fmt::format_to_n(bytes_.data() + size_, available, "(formatting failed)").size);
    }
  }

  /// Returns the line with its newline. Call it after the last add().
  [[nodiscard]] std::string_view text() {
    bytes_[size_] = '\n';
    return {bytes_.data(), size_ + 1};
  }

 private:
  /// Sanitises the text just appended and marks any truncation. `bytes` is its untruncated size.
  void finish_text(std::size_t bytes) {
    constexpr std::string_view ellipsis = "...";
    const std::size_t end = std::min(size_ + bytes, max_log_line_bytes - 1);
    std::replace_if(
        bytes_.begin() + static_cast<std::ptrdiff_t>(size_), bytes_.begin() + static_cast<std::ptrdiff_t>(end),
        [](char byte) { return static_cast<unsigned char>(byte) < ' '; }, ' ');
    if (end != size_ + bytes)
      std::ranges::copy(ellipsis, bytes_.begin() + static_cast<std::ptrdiff_t>(end - ellipsis.size()));
    size_ = end;
  }

  std::array<char, max_log_line_bytes> bytes_;
  std::size_t size_ = 0;
};

}  // namespace lockstep
