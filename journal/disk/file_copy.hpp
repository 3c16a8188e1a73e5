// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Blocking file copy and comparison.

#include <string>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"

namespace lockstep {

/// Durably copies `from` to `directory`/`name`, replacing any existing file. Leaves no partial copy on error.
[[nodiscard]] Result<void> copy_file(Disk& disk, const std::string& from, const std::string& directory,
                                     const std::string& name);
/// Copies like copy_file(), but replaces unreadable sectors with filler bytes instead of failing.
[[nodiscard]] Result<void> copy_corrupt_file(Disk& disk, const std::string& from, const std::string& directory,
                                             const std::string& name);
/// Returns true if both files have the same bytes. Reads them with read_past_errors().
[[nodiscard]] Result<bool> same_content(Disk& disk, const std::string& one, const std::string& other);

}  // namespace lockstep
