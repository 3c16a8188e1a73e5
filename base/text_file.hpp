// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Writes the small text files that the `new` and `dev` commands generate.

#include <fcntl.h>

#include <cerrno>
#include <string>
#include <string_view>

#include "base/descriptor.hpp"
#include "base/error.hpp"

namespace lockstep {

/// Creates or replaces a file. Readers never see partial content. The file is not synced.
[[nodiscard]] inline Result<void> write_text_file(const std::string& path, std::string_view text, mode_t mode = 0666) {
  const std::string temporary = path + ".tmp";
  const Descriptor file(::open(temporary.c_str(), O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, mode));
  if (!file.is_open()) return system_failure("create", path, errno);
  errno = ENOSPC;  // A short write does not set errno, so report it as a full disk.
  if (::write(file.get(), text.data(), text.size()) != std::ssize(text) ||
      ::rename(temporary.c_str(), path.c_str()) != 0)
    return system_failure("write", path, errno);
  return {};
}

}  // namespace lockstep
