// SPDX-License-Identifier: Apache-2.0
// A stub for builds without Node.js, which is needed to generate the console's embedded web files.
#include "tools/console/assets.hpp"

std::string_view lockstep::console::asset(std::string_view /*name*/) {
  return {};
}
