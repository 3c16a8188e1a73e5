// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <unistd.h>

#include <cerrno>
#include <cstdlib>
#include <string>
#include <string_view>

#include "base/error.hpp"

namespace lockstep {

/// Creates a private directory in $TMPDIR, /tmp or /dev/shm, and returns its path. The caller must remove it.
[[nodiscard]] inline Result<std::string> make_temporary_directory(std::string_view prefix) {
  const char* const parent = std::getenv("TMPDIR");
  const char* const fallback = ::access("/tmp", W_OK) == 0 ? "/tmp" : "/dev/shm";
  std::string path = parent != nullptr && *parent != '\0' ? parent : fallback;
  path.append("/").append(prefix).append("-XXXXXX");
  if (::mkdtemp(path.data()) == nullptr) return system_failure("create", path, errno);
  return path;
}

}  // namespace lockstep
