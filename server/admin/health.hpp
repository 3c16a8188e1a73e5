// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The result of a node's health check, for /livez, /readyz and service managers.

#include <string>

namespace lockstep {

struct Health {
  std::string not_live = {};   ///< Why the process needs a restart. Empty if it does not.
  std::string not_ready = {};  ///< Why clients should use another node. Never empty if `not_live` is set.

  [[nodiscard]] bool is_live() const { return not_live.empty(); }
  [[nodiscard]] bool is_ready() const { return not_ready.empty(); }
};

}  // namespace lockstep
