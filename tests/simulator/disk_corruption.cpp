// SPDX-License-Identifier: Apache-2.0
#include "tests/simulator/disk_corruption.hpp"

#include <fmt/format.h>

#include <algorithm>

#include "journal/format/block.hpp"
#include "journal/format/directory.hpp"

namespace lockstep::testing {

std::vector<std::string> used_segments(const MemoryDisk& disk) {
  std::vector<std::string> used;
  MemoryDisk scratch_disk = disk.copy();
  const auto names = scratch_disk.list("/node");
  if (!names) return used;
  for (const std::string& name : *names) {
    if (!segment_id_of(name)) continue;
    const auto bytes = disk.bytes("/node/" + name);
    if (bytes.size() > disk_block_bytes && !all_zero(bytes.subspan(disk_block_bytes))) used.push_back("/node/" + name);
  }
  return used;
}

std::size_t used_bytes(std::span<const std::byte> bytes) {
  while (bytes.size() >= disk_block_bytes && all_zero(bytes.last(disk_block_bytes)))
    bytes = bytes.first(bytes.size() - disk_block_bytes);
  while (!bytes.empty() && bytes.back() == std::byte{0}) bytes = bytes.first(bytes.size() - 1);
  return bytes.size();
}

std::string flip_a_bit(MemoryDisk& disk, const std::string& path, std::mt19937_64& random) {
  const std::span<const std::byte> bytes = disk.bytes(path);
  const std::size_t at = random() % used_bytes(bytes);
  const std::byte flipped = bytes[at] ^ std::byte{static_cast<unsigned char>(1U << (random() % 8))};
  disk.overwrite(path, at, {&flipped, 1});
  return fmt::format("flipped a bit in byte {} of {}", at, path);
}

std::string overwrite_sectors(MemoryDisk& disk, const std::string& path, std::mt19937_64& random) {
  const std::size_t used = used_bytes(disk.bytes(path));
  const std::size_t from = disk_block_bytes + random() % (used - disk_block_bytes) / 512 * 512;
  const std::size_t bytes = std::min<std::size_t>(512 * (1 + random() % 8), disk.bytes(path).size() - from);
  std::vector<std::byte> other(bytes);
  for (std::byte& byte : other) byte = static_cast<std::byte>(random());
  disk.overwrite(path, from, other);
  return fmt::format("overwrote {} bytes at offset {} of {}", bytes, from, path);
}

std::string remove_segment(MemoryDisk& disk, const std::string& path) {
  const auto removed = disk.remove(path);
  return removed ? path + " was deleted" : std::string();
}

}  // namespace lockstep::testing
