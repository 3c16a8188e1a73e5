// SPDX-License-Identifier: Apache-2.0
#pragma once

/// What may be found of a journal after its machine was down: a bit has flipped, sectors hold something else, a segment
/// is gone. Each is for one of used_segments(), and says in a line what it did. One thread.

#include <fmt/format.h>

#include <random>
#include <string>
#include <vector>

#include "journal/format/directory.hpp"
#include "journal/testing/memory_disk.hpp"

namespace lockstep::testing {

/// The segments with anything behind their header, oldest first.
inline std::vector<std::string> used_segments(const MemoryDisk& disk) {
  std::vector<std::string> used;
  MemoryDisk looked = disk.copy();
  const auto names = looked.list("/node");
  if (!names) return used;
  for (const std::string& name : *names) {
    if (!segment_id_of(name)) continue;
    const auto bytes = disk.bytes("/node/" + name);
    if (bytes.size() > disk_block_bytes && !all_zero(bytes.subspan(disk_block_bytes))) used.push_back("/node/" + name);
  }
  return used;
}

/// Up to where something was written.
inline std::size_t used_bytes(std::span<const std::byte> bytes) {
  while (!bytes.empty() && bytes.back() == std::byte{0}) bytes = bytes.first(bytes.size() - 1);
  return bytes.size();
}

inline std::string flip_a_bit(MemoryDisk& disk, const std::string& path, std::mt19937_64& random) {
  const std::span<const std::byte> bytes = disk.bytes(path);
  const std::size_t at = random() % used_bytes(bytes);
  const std::byte flipped = bytes[at] ^ std::byte{static_cast<unsigned char>(1U << (random() % 8))};
  disk.overwrite(path, at, {&flipped, 1});
  return fmt::format("byte {} of {} is damaged", at, path);
}

/// One to eight sectors of 512 bytes, of the blocks.
inline std::string overwrite_sectors(MemoryDisk& disk, const std::string& path, std::mt19937_64& random) {
  const std::size_t used = used_bytes(disk.bytes(path));
  const std::size_t from = disk_block_bytes + random() % (used - disk_block_bytes) / 512 * 512;
  const std::size_t bytes = std::min<std::size_t>(512 * (1 + random() % 8), disk.bytes(path).size() - from);
  std::vector<std::byte> other(bytes);
  for (std::byte& byte : other) byte = static_cast<std::byte>(random());
  disk.overwrite(path, from, other);
  return fmt::format("{} bytes at {} of {} are overwritten", bytes, from, path);
}

inline std::string remove_segment(MemoryDisk& disk, const std::string& path) {
  const auto removed = disk.remove(path);
  return removed ? path + " is gone" : std::string();
}

}  // namespace lockstep::testing
