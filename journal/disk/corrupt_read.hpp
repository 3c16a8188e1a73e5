// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Blocking reads that treat an unreadable sector as corrupt and continue with the next sector.

#include <cstddef>
#include <cstdint>
#include <span>

#include "journal/disk/disk.hpp"

namespace lockstep {

/// The byte value returned in place of unreadable data. It is not zero, because recovery would take zeros for a torn
/// write rather than corruption.
inline constexpr int unreadable_fill = 0x5A;

/// Reads like Disk::read, but fills unreadable sectors with 0x5A, which cannot be mistaken for zeros or padding.
[[nodiscard]] std::size_t read_past_errors(Disk& disk, FileId file, std::uint64_t offset, std::span<std::byte> into);

}  // namespace lockstep
