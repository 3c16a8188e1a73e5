// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <string>
#include <string_view>
#include <utility>

#include "base/descriptor.hpp"
#include "base/error.hpp"

namespace lockstep {

/// Creates a private directory in $TMPDIR, /tmp or /dev/shm, and returns its path. The caller must remove it.
[[nodiscard]] Result<std::string> make_temporary_directory(std::string_view prefix);

/// Returns $TMPDIR or else, if possible, /var/tmp. /tmp is often a small file system in memory.
[[nodiscard]] std::string large_temporary_root();

/// Creates a file without a name in large_temporary_root().
[[nodiscard]] Result<Descriptor> make_anonymous_file();

/// A private directory for large files. The destructor removes it. If the process is killed or calls exec, a child
/// process removes it once this process and all its other children have ended.
class TemporaryDirectory {
 public:
  /// Call while the process has only one thread.
  [[nodiscard]] static Result<TemporaryDirectory> create(std::string_view prefix,
                                                         const std::string& parent = large_temporary_root());
  TemporaryDirectory(TemporaryDirectory&& other) noexcept
      : path_(std::exchange(other.path_, {})), is_in_use_(std::move(other.is_in_use_)) {}
  ~TemporaryDirectory();

  [[nodiscard]] const std::string& path() const { return path_; }

 private:
  explicit TemporaryDirectory(std::string path) : path_(std::move(path)) {}

  std::string path_;
  Descriptor is_in_use_;  // A pipe. The child waits until all copies of this end are closed.
};

}  // namespace lockstep
