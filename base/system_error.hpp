// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Converts an errno to an Error that names the operation, the object and a remedy. Thread-safe; not for the hot path.

#include <string>
#include <string_view>

#include "base/error.hpp"

namespace lockstep {

/// Returns text such as "ENOSPC (No space left on device)".
[[nodiscard]] std::string errno_text(int error);

/// Returns an error such as "write /data/000.seg: ENOSPC (No space left on device); free space on that file system".
[[nodiscard]] Error system_error(std::string_view operation, std::string_view object, int error);

[[nodiscard]] inline std::unexpected<Error> system_failure(std::string_view operation, std::string_view object,
                                                           int error) {
  return std::unexpected(system_error(operation, object, error));
}

/// Maps an ErrorCode to an errno, for Disk's asynchronous completions.
[[nodiscard]] int errno_of(ErrorCode code);

}  // namespace lockstep
