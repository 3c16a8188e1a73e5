// SPDX-License-Identifier: Apache-2.0
#include "base/json_text.hpp"

#include <fstream>
#include <sstream>

#include "base/text.hpp"

namespace lockstep {

std::string json_text(const nlohmann::json& value) {
  return escape_controls(value.dump(-1, ' ', false, nlohmann::json::error_handler_t::replace));
}

nlohmann::json parse_json(std::string_view text) {
  return nlohmann::json::parse(text, nullptr, false);
}

nlohmann::json parse_json_or_throw(std::string_view text) {
  return nlohmann::json::parse(text);
}

nlohmann::json parse_json_file(const std::string& path) {
  std::ostringstream text;
  text << std::ifstream(path).rdbuf();
  return parse_json(text.view());
}

}  // namespace lockstep
