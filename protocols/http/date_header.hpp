// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Writes the Date header of a response (RFC 9110, section 6.6.1). It formats the line once for each second, and reads
/// no clock. Not thread-safe.

#include <array>
#include <cstdint>
#include <string_view>

namespace lockstep::http {

class DateHeader {
 public:
  /// Returns a line such as "Date: Sun, 06 Nov 1994 08:49:37 GMT\r\n", which is valid until the next call.
  [[nodiscard]] std::string_view line_at(std::int64_t unix_ns) {
    const std::int64_t unix_s = unix_ns / 1'000'000'000;
    if (unix_s != unix_s_) format(unix_s);
    return {line_.data(), line_.size()};
  }

 private:
  void format(std::int64_t unix_s);

  std::int64_t unix_s_ = INT64_MIN;
  std::array<char, 37> line_{};
};

}  // namespace lockstep::http
