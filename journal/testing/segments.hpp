// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Locates the segments and blocks of a test's journal, without validating them.

#include <cstring>
#include <string>
#include <vector>

#include "journal/format/directory.hpp"
#include "journal/format/format.hpp"
#include "journal/testing/memory_disk.hpp"

namespace lockstep::test_journal {

inline const std::string directory = "data";

inline std::string segment_path(std::uint64_t id) {
  return directory + "/" + segment_name(id);
}

struct LocatedBlock {
  std::uint64_t offset = 0;
  BlockHeader header;
};

/// Returns the blocks of a segment that is not packed.
inline std::vector<LocatedBlock> blocks_of(const MemoryDisk& disk, const std::string& path) {
  std::vector<LocatedBlock> blocks;
  const auto bytes = disk.bytes(path);
  BlockHeader header;
  for (std::uint64_t at = sizeof(SegmentHeader); at + sizeof header <= bytes.size(); at += header.total_bytes) {
    std::memcpy(&header, bytes.data() + at, sizeof header);
    if (header.magic != block_magic) break;
    blocks.push_back({at, header});
  }
  return blocks;
}

}  // namespace lockstep::test_journal
