// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The applications of this folder are correct, except for the bug that the environment variable BUG names.

#include <cstdlib>
#include <string>
#include <string_view>

inline const std::string planted_bug = std::getenv("BUG") != nullptr ? std::getenv("BUG") : "";

inline bool has_bug(std::string_view name) {
  return planted_bug == name;
}
