// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Writes a JSON object whose first member is a long array, without holding that array in memory. Each element takes
/// one line. A failed write throws std::system_error.

#include <fmt/format.h>

#include <cstdio>
#include <nlohmann/json.hpp>
#include <utility>

#include "base/error.hpp"

namespace lockstep {

class JsonStream {
 public:
  JsonStream(std::FILE* file, const char* array_name) : file_(file) { fmt::print(file_, R"({{"{}":[)", array_name); }

  void add(const nlohmann::json& element) {
    fmt::print(file_, "{}\n{}", std::exchange(separator_, ","), text_of(element));
  }
  /// Ends the array, then appends the fields of the non-empty JSON object `rest` and closes the outer object.
  void finish(const nlohmann::json& rest) { fmt::print(file_, "\n],{}\n", text_of(rest).substr(1)); }

 private:
  static std::string text_of(const nlohmann::json& value) {
    return value.dump(-1, ' ', false, nlohmann::json::error_handler_t::replace);
  }

  std::FILE* file_;
  const char* separator_ = "";
};

/// Builds the argument for JsonStream::finish(): the schema name, and a command's summary or error.
template <class Summary>
nlohmann::json json_summary(const char* schema, const Result<Summary>& summary) {
  nlohmann::json members = summary ? nlohmann::json(*summary) : nlohmann::json{{"error", summary.error().message}};
  members["schema"] = schema;
  return members;
}

}  // namespace lockstep
