// SPDX-License-Identifier: Apache-2.0
#include "base/json_text.hpp"

#include <algorithm>
#include <fstream>
#include <sstream>

#include "base/json_writer.hpp"
#include "base/text.hpp"

namespace lockstep {

namespace {

bool has_verbatim(const nlohmann::json& value) {
  return value.is_binary() || (value.is_structured() && std::any_of(value.begin(), value.end(), has_verbatim));
}

}  // namespace

std::string json_text(const nlohmann::json& value) {
  if (!has_verbatim(value))
    return escape_controls(value.dump(-1, ' ', false, nlohmann::json::error_handler_t::replace));
  if (value.is_binary()) return {value.get_binary().begin(), value.get_binary().end()};
  std::string text;
  JsonWriter json(text);
  if (value.is_object()) {
    json.begin_object();
    for (const auto& member : value.items()) json.key(member.key()).verbatim(json_text(member.value()));
    json.end_object();
  } else {
    json.begin_array();
    for (const nlohmann::json& element : value) json.verbatim(json_text(element));
    json.end_array();
  }
  return text;
}

std::string json_object_text(std::span<const std::pair<std::string_view, nlohmann::json>> members) {
  std::string text;
  JsonWriter json(text);
  json.begin_object();
  for (const auto& [name, value] : members) json.key(name).verbatim(json_text(value));
  json.end_object();
  return text;
}

nlohmann::json verbatim_json(std::string_view text) {
  return nlohmann::json::binary({text.begin(), text.end()});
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
