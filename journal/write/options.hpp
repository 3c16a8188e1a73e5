// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <cstdint>

#include "journal/write/durability.hpp"

namespace lockstep {

/// The settings of a JournalWriter and its SegmentPreallocator.
struct JournalOptions {
  std::uint64_t segment_bytes = 64 << 20;
  /// Maximum number of blocks submitted but not yet durable (without `fsync`: written).
  std::uint32_t max_inflight = 8;
  std::uint32_t max_batch_bytes = 1 << 20;
  std::uint32_t max_record_bytes = 256 << 10;
  std::uint32_t preallocated_segments = 2;
  std::int64_t mark_after_ns = 1'000'000;
  std::int64_t replicated_mark_after_ns = 20'000'000;  ///< See JournalWriter::set_replicated().
  std::int64_t space_retry_ns = 1'000'000'000;         ///< Preallocation retry interval on a full disk.
  std::uint8_t build_id[32] = {};                      ///< Program hash, for diagnostics only.
  /// With `fsync`: if true, a block is written and synced in one operation when no other block is in flight.
  /// written_index() then advances only once that block is durable.
  bool synced_writes = false;
  bool pack = false;  ///< Save space by removing the padding from finished segments that are mostly padding.
  /// Must equal RecoveryOptions::durability, unless it is `fsync`.
  Durability durability = Durability::fsync;
  std::int64_t sync_interval_ns = 10'000'000;
  std::int64_t group_interval_ns = 1'000'000;
};

}  // namespace lockstep
