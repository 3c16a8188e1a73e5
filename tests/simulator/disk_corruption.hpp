// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Helpers that corrupt a journal segment file. Each returns a description of the change for failure reports.

#include <random>
#include <span>
#include <string>
#include <vector>

#include "journal/testing/memory_disk.hpp"

namespace lockstep::testing {

/// Returns the paths of non-empty segments, oldest first.
std::vector<std::string> used_segments(const MemoryDisk& disk);

/// Returns the length without trailing zero bytes.
std::size_t used_bytes(std::span<const std::byte> bytes);

std::string flip_a_bit(MemoryDisk& disk, const std::string& path, std::mt19937_64& random);

/// Overwrites one to eight 512-byte sectors after the segment header with random data.
std::string overwrite_sectors(MemoryDisk& disk, const std::string& path, std::mt19937_64& random);

std::string remove_segment(MemoryDisk& disk, const std::string& path);

}  // namespace lockstep::testing
