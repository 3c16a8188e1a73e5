// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Small anonymous files that pass data between the executables of two releases. Thread-safe.

#include <fcntl.h>
#include <sys/mman.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <span>
#include <string>

#include "base/descriptor.hpp"
#include "base/error.hpp"

namespace lockstep {

/// Creates a file with the close-on-exec flag.
[[nodiscard]] inline Result<Descriptor> create_memory_file(const char* name) {
  Descriptor file(::memfd_create(name, MFD_CLOEXEC));
  if (!file.is_open()) return system_failure("create the memory file", name, errno);
  return file;
}

[[nodiscard]] inline Result<void> write_memory_file(int file, std::span<const std::byte> bytes) {
  if (::write(file, bytes.data(), bytes.size()) != std::ssize(bytes))
    return system_failure("write", "a memory file", errno);
  return {};
}

/// Returns the last `max_bytes` of the file, or an empty string after an error.
[[nodiscard]] inline std::string read_memory_file(int file, off_t max_bytes) {
  const off_t end = ::lseek(file, 0, SEEK_END);
  std::string text(static_cast<std::size_t>(std::clamp<off_t>(end, 0, max_bytes)), '\0');
  return ::pread(file, text.data(), text.size(), end - std::ssize(text)) == std::ssize(text) ? text : "";
}

}  // namespace lockstep
