// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <string_view>

#include "base/error.hpp"
#include "lockstep/application.hpp"

namespace lockstep {

/// Replays a journal in a child process, and sends the results to the parent (see record_stream.hpp). `settings` is an
/// encoded StreamSettings. This function permanently replaces library functions in the process. A replay that tests
/// snapshot restores also restarts the process with exec() after each batch in StreamSettings::restore_batches.
[[nodiscard]] Result<void> stream_replay(const Application& application, std::string_view settings);

}  // namespace lockstep
