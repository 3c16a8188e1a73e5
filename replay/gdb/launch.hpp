// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <string>
#include <vector>

#include "base/error.hpp"

namespace lockstep::gdb {

struct LaunchOptions {
  std::string debugger = "gdb";
  std::string data;
  std::string position = "start";
  std::string watch;  ///< The value to watch, such as `bank.Branch/3.accounts[19]`, or empty.
  /// Extra gdb arguments. Commands in them run after the replay reaches `position`.
  std::vector<std::string> arguments;
};

/// Replaces this process with gdb, which loads the Python modules of this folder and debugs this executable. The
/// modules are embedded in the library. Returns only on failure.
[[nodiscard]] Result<void> launch(const LaunchOptions& options);

}  // namespace lockstep::gdb
