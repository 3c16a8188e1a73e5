// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Incremental parser for RESP2 requests: arrays of bulk strings, and inline commands with Redis quoting. Parsing of a
/// partial command resumes where it stopped, so the cost is linear. Lengths are checked before anything is stored.
/// Instances share no state.

#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

namespace lockstep {

struct RespLimits {
  std::size_t max_arguments = 64U << 10;
  std::size_t max_command_bytes = 1U << 20;  ///< Encoded size of one command.
  std::size_t max_inline_bytes = 64U << 10;
};

/// Progress within a partial command. Zero at the start of a command.
struct RespScan {
  std::size_t at = 0;  ///< Offset from the start of the command.
  std::size_t arguments_left = 0;
};

struct RespParsed {
  enum class Status : std::uint8_t { complete, incomplete, broken };
  Status status = Status::incomplete;
  std::size_t bytes = 0;          ///< Command size, if complete.
  std::string_view error_text{};  ///< Error text, if parsing failed.
};

class RespParser {
 public:
  explicit RespParser(const RespLimits& limits) : limits_(limits) {}

  /// Parses the command at the start of `bytes`, resuming from `scan`. On completion, arguments() holds views that are
  /// valid until the next call. An empty line or array has no arguments.
  [[nodiscard]] RespParsed parse(std::string_view bytes, RespScan& scan);
  [[nodiscard]] const std::vector<std::string_view>& arguments() const { return arguments_; }

 private:
  [[nodiscard]] RespParsed parse_array(std::string_view bytes, RespScan& scan, bool collect);
  [[nodiscard]] RespParsed parse_inline(std::string_view bytes, RespScan& scan);
  [[nodiscard]] bool split_inline(std::string_view line);
  [[nodiscard]] std::string_view unquote(std::string_view line, std::size_t& at, bool& balanced);

  RespLimits limits_;
  std::vector<std::string_view> arguments_;
  std::string unquoted_;  ///< Storage for inline arguments.
};

}  // namespace lockstep
