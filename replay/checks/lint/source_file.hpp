// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Checks the source text of a function for constructs that machine code does not show, and reads the `lockstep-lint:
/// allow` comments that suppress findings. Works on tokens and does not expand macros. Lines count from 1. Immutable.

#include <cstdint>
#include <set>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "replay/checks/lint/rules.hpp"

namespace lockstep::lint {

class SourceFile {
 public:
  struct Token {
    std::string text;
    std::uint32_t line = 0;
    int depth = 0;  ///< Number of enclosing brackets. A bracket does not enclose itself.
  };
  struct Violation {
    const Rule* rule;
    std::string subject;
    std::uint32_t line;
  };
  using Names = std::set<std::string>;

  explicit SourceFile(std::string_view text);

  [[nodiscard]] bool empty() const { return lines_.empty(); }
  /// Returns a line without its indentation, or "" if there is no such line.
  [[nodiscard]] std::string_view line(std::uint32_t number) const;
  /// Returns the reason of a `lockstep-lint: allow RULE: REASON` comment on the line or directly above it, or "".
  [[nodiscard]] std::string acceptance(std::uint32_t number, std::string_view rule) const;

  /// Returns true if the function that starts on `first_line` calls one of `functions`.
  [[nodiscard]] bool calls(std::uint32_t first_line, const Names& functions) const;
  /// Returns the rule violations in the function that starts on `first_line`. `draws` names the functions that draw
  /// random numbers; two calls to them violate a rule if C++ does not specify their order.
  [[nodiscard]] std::vector<Violation> check(std::uint32_t first_line, Names draws) const;

 private:
  [[nodiscard]] std::span<const Token> function_at(std::uint32_t first_line) const;

  std::vector<std::string> lines_;
  std::vector<Token> tokens_;
};

}  // namespace lockstep::lint
