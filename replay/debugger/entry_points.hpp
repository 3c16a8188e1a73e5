// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Finds the entry points of user code: the functions that the runtime calls and that can change an actor's state.

#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "lockstep/application.hpp"
#include "runtime/crash/symbolizer.hpp"

namespace lockstep {

struct EntryPoint {
  std::string name;  ///< Such as "bank.Branch on bank.Deposit".
  std::uintptr_t address;
  std::span<const Exemption> exemptions = {};  ///< Those of the actor type.
};

[[nodiscard]] std::vector<EntryPoint> entry_points(const Application& application);

/// Fails with `incomplete` if the handlers were compiled without debug information.
[[nodiscard]] Result<void> require_debug_info(const Application& application, Symbolizer& symbolizer);

}  // namespace lockstep
