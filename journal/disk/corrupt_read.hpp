// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Reading past sectors that a disk cannot read any more: an error is damage of what was read, and of nothing else.
/// Blocking, any Disk.

#include <cstddef>
#include <cstdint>
#include <span>

#include "journal/disk/disk.hpp"

namespace lockstep {

/// Reads like Disk::read. What cannot be read is filled with bytes that are neither zeros nor padding nor a block.
[[nodiscard]] std::size_t read_past_errors(Disk& disk, FileId file, std::uint64_t offset, std::span<std::byte> into);

}  // namespace lockstep
