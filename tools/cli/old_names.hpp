// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The commands and flags of version 0.5 that have other names now. They still work, because they are in scripts, and
/// because the executables of an application's releases call each other.

#include <string>
#include <vector>

namespace lockstep {

struct Renamed {
  std::vector<std::string> arguments;
  std::vector<std::string> notes;  ///< One for each old name, with what replaces it.
};

/// Replaces the old names in `arguments`, which exclude the program's name.
[[nodiscard]] Renamed replace_old_names(std::vector<std::string> arguments);

}  // namespace lockstep
