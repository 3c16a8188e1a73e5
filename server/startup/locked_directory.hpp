// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Holds the lock on a node's data directory. If the node's first start fails, deletes the files created by that start.

#include <optional>
#include <string>
#include <utility>

#include "journal/format/directory.hpp"
#include "journal/write/recovery.hpp"

namespace lockstep {

class LockedDirectory {
 public:
  /// Notes whether the directory is empty, but does not lock it yet. Construct it before recovery creates any file.
  LockedDirectory(Disk& disk, const std::string& path) : disk_(disk), path_(path), new_directories_(disk, path) {}
  ~LockedDirectory() {
    if (must_clear_) clear_data_directory(disk_, path_);  // The directory was empty at startup, so no data is lost.
  }

  void take_lock(Recovered& journal) {
    lock_.emplace(std::move(journal.lock));
    must_clear_ = journal.created && new_directories_.was_empty();
  }
  /// Call after a successful start, so that the destructor deletes nothing.
  void keep() {
    must_clear_ = false;
    new_directories_.keep();
  }

 private:
  Disk& disk_;
  std::string path_;
  NewDirectoryGuard new_directories_;
  std::optional<DirectoryLock> lock_;
  bool must_clear_ = false;
};

}  // namespace lockstep
