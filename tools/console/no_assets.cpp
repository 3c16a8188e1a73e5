// SPDX-License-Identifier: Apache-2.0
// Replaces the generated source in a build without Node.js.
#include "tools/console/assets.hpp"

std::string_view lockstep::console::asset(std::string_view /*name*/) {
  return {};
}
