// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <fcntl.h>

#include "journal/disk/posix_disk.hpp"

namespace lockstep {

/// Writes through the page cache and never syncs. For files that need not outlive the process.
struct ScratchDisk : PosixDisk {
  Result<FileId> open(const std::string& path, OpenMode mode) override {
    const FileId file = LOCKSTEP_TRY(PosixDisk::open(path, mode));
    if (mode == OpenMode::create_direct) ::fcntl(descriptor_of(file), F_SETFL, 0);
    return file;
  }
  Result<void> sync(FileId) override { return {}; }
  Result<void> sync_directory(const std::string&) override { return {}; }
};

}  // namespace lockstep
