// SPDX-License-Identifier: Apache-2.0
#pragma once

/// An exclusive lock on a data directory. It uses flock on the directory itself, so there is no lock file that could be
/// deleted. Blocking; single-threaded.

#include <string>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"

namespace lockstep {

class [[nodiscard]] DirectoryLock {
 public:
  DirectoryLock() = default;

  /// Acquires the lock. Retries briefly in case the holder is exiting, then fails with ErrorCode::busy.
  [[nodiscard]] static Result<DirectoryLock> take(Disk& disk, const std::string& directory);

 private:
  DirectoryLock(Disk& disk, FileId file) : file_(disk, file) {}
  OwnedFile file_;
};

/// Locks an open file. Retries briefly if the lock is taken, because the holder may be a killed process, which keeps
/// its locks until its last write completes.
[[nodiscard]] Result<void> lock_with_retry(Disk& disk, FileId file, const std::string& busy_message);

/// Returns the error message for a directory that another process has locked.
[[nodiscard]] std::string directory_busy_message(const std::string& directory);

}  // namespace lockstep
