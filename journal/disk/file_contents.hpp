// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Blocking reads, copies and comparisons of files that may have unreadable sectors.

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"

namespace lockstep {

/// The byte value returned in place of unreadable data. It is not zero, because recovery would take zeros for a torn
/// write rather than corruption.
inline constexpr int unreadable_fill = 0x5A;

/// Reads like Disk::read, but fills unreadable sectors with 0x5A, which cannot be mistaken for zeros or padding.
[[nodiscard]] std::size_t read_past_errors(Disk& disk, FileId file, std::uint64_t offset, std::span<std::byte> into);

/// Durably copies `from` to `directory`/`name`, replacing any existing file. Leaves no partial copy on error.
[[nodiscard]] Result<void> copy_file(Disk& disk, const std::string& from, const std::string& directory,
                                     const std::string& name);
/// Copies like copy_file(), but replaces unreadable sectors with filler bytes instead of failing.
[[nodiscard]] Result<void> copy_corrupt_file(Disk& disk, const std::string& from, const std::string& directory,
                                             const std::string& name);
/// Returns true if both files have the same bytes. Reads them with read_past_errors().
[[nodiscard]] Result<bool> same_content(Disk& disk, const std::string& one, const std::string& other);

}  // namespace lockstep
