// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <string_view>

#include "base/error.hpp"
#include "lockstep/application.hpp"

namespace lockstep {

/// Runs the child's side of record_stream.hpp. `settings` is an encoded StreamSettings. This function changes the
/// process permanently, and at a restore point it replaces the process with a new one.
[[nodiscard]] Result<void> stream_replay(const Application& application, std::string_view settings);

}  // namespace lockstep
