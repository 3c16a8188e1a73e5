// SPDX-License-Identifier: Apache-2.0
#include "journal/disk/corrupt_read.hpp"

#include <algorithm>
#include <cstring>

#include "base/aligned_buffer.hpp"

namespace lockstep {

std::size_t read_past_errors(Disk& disk, FileId file, std::uint64_t offset, std::span<std::byte> into) {
  if (const auto got = disk.read(file, offset, into)) return *got;
  const std::uint64_t file_bytes = disk.size(file).value_or(UINT64_MAX);
  std::size_t done = 0;
  while (done < into.size() && offset + done < file_bytes) {
    const std::uint64_t at = offset + done;
    const auto sector = into.subspan(done, std::min(disk_block_bytes - at % disk_block_bytes, into.size() - done));
    const auto got = disk.read(file, at, sector);
    if (!got) std::memset(sector.data(), unreadable_fill, sector.size());
    done += got ? *got : std::min<std::uint64_t>(sector.size(), file_bytes - at);
    if (got && *got < sector.size()) break;
  }
  return done;
}

}  // namespace lockstep
