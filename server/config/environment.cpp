// SPDX-License-Identifier: Apache-2.0
#include "server/config/environment.hpp"

#include <unistd.h>

#include <algorithm>
#include <cctype>
#include <cstdlib>

#include "base/log.hpp"

namespace lockstep {
namespace {

std::string variable_of(std::string key) {
  for (char& c : key) c = c == '.' ? '_' : static_cast<char>(std::toupper(c));
  return "LOCKSTEP_" + key;
}

/// Returns true for variables that Kubernetes defines, such as LOCKSTEP_ADMIN_PORT for a Service named lockstep-admin.
bool is_service_link(std::string_view name) {
  return name.contains("_SERVICE_") || name.contains("_PORT_") || name.ends_with("_PORT");
}

/// Returns true if the environment variable `name` may be a misspelling of the variable for the configuration `key`
/// ("section.option"): it starts with the same section, or has the right option but omits the section.
bool resembles_key(std::string_view name, const std::string& key) {
  const std::size_t after_dot = key.find('.') + 1;
  return name.starts_with(variable_of(key.substr(0, after_dot))) || name == variable_of(key.substr(after_dot));
}

}  // namespace

Result<void> apply_environment(NodeConfig& config) {
  for (const std::string& key : config_key_names()) {
    const std::string name = variable_of(key);
    if (const char* const value = std::getenv(name.c_str())) LOCKSTEP_TRY(set_config(key, value, name, config));
  }
  return {};
}

void warn_of_unknown_variables() {
  const std::vector<std::string> keys = config_key_names();
  for (char** entry = environ; *entry != nullptr; ++entry) {
    const std::string_view assignment = *entry, name = assignment.substr(0, assignment.find('='));
    if (name == "LOCKSTEP_TOKEN_FILE") continue;  // This variable is for clients, and is not a misspelt setting.
    if (!name.starts_with("LOCKSTEP_") || is_service_link(name) || std::ranges::count(keys, name, variable_of) != 0)
      continue;
    if (std::ranges::any_of(keys, [&](const std::string& key) { return resembles_key(name, key); }))
      log(LogLevel::warning, "node",
          "ignoring the environment variable {}; use LOCKSTEP_SECTION_KEY with a key that --dump-config lists", name);
  }
}

}  // namespace lockstep
