// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <cstddef>
#include <span>
#include <string>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"

namespace lockstep {

/// Creates or replaces a small file, atomically and durably. A crash may leave `NAME.tmp` behind. Blocking.
[[nodiscard]] inline Result<void> replace_file(Disk& disk, const std::string& directory, const std::string& name,
                                               std::span<const std::byte> content) {
  const std::string path = directory + "/" + name;
  const auto file = LOCKSTEP_TRY(OwnedFile::open(disk, path + ".tmp", OpenMode::append));
  LOCKSTEP_TRY(disk.truncate(file.id(), 0));
  LOCKSTEP_TRY(disk.write(file.id(), 0, content));
  LOCKSTEP_TRY(disk.sync(file.id()));

  LOCKSTEP_TRY(disk.rename(path + ".tmp", path));
  return disk.sync_directory(directory);
}

}  // namespace lockstep
