// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A table that can be formatted as aligned text or as CSV (RFC 4180).

#include <string>
#include <vector>

#include "base/error.hpp"

namespace lockstep::bench {

class Table {
 public:
  explicit Table(std::vector<std::string> columns) : columns_(std::move(columns)) {}

  /// Requires one cell per column.
  void add_row(std::vector<std::string> cells);

  /// Left-aligns the first column and right-aligns the others.
  [[nodiscard]] std::string text() const;
  [[nodiscard]] std::string csv() const;

 private:
  std::vector<std::string> columns_;
  std::vector<std::vector<std::string>> rows_;
};

[[nodiscard]] Result<void> write_file(const std::string& path, const std::string& text);

}  // namespace lockstep::bench
