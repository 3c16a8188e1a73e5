// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Host checks for `lockstep doctor`: kernel, limits, memory, CPUs, network, disk and tuning. Read-only and
/// thread-safe.

#include <string>
#include <vector>

#include "runtime/io/io_caps.hpp"

namespace lockstep::io {

/// Runs all host checks. The disk checks use `data_directory` (default: ".") or its nearest existing parent.
[[nodiscard]] std::vector<Capability> probe_host(const std::string& data_directory);

}  // namespace lockstep::io
