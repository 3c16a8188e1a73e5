// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The file `raft-entries` holds the Raft entries between a member's listed snapshot and the snapshot of its clean
/// stop. No majority has confirmed the later snapshot yet, so peers may still need these entries. With the file, the
/// next start has them without reading their batches. They are committed, so the file cannot become wrong. If it is
/// missing, corrupt or about other batches, the start reads the journal. Blocking. Layout, with byte offsets:
///
///      0          16      24        32            40           48      64
///     +----------+-------+---------+-------------+------------+-------+-------------------------------------+
///     | checksum | magic | version | first batch | last batch | chain | SavedEntry, and any membership, ... |
///     +----------+-------+---------+-------------+------------+-------+-------------------------------------+

#include <cstddef>
#include <cstdint>
#include <functional>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "cluster/consensus/entry.hpp"
#include "journal/disk/disk.hpp"
#include "journal/format/format.hpp"

namespace lockstep::cluster {

inline constexpr const char* saved_entries_name = "raft-entries";

struct SavedRange {
  std::uint64_t first_index = 0;
  std::uint64_t last_index = 0;
  Digest chain;  ///< The chain hash of the last batch.

  friend bool operator==(const SavedRange&, const SavedRange&) = default;
};

struct SavedEntriesHeader {
  Digest checksum = {};  ///< XXH3-128 of the bytes after the header.
  std::uint64_t magic = lockstep::magic("LKSTENTR");
  std::uint64_t version = 1;
  SavedRange range;

  friend bool operator==(const SavedEntriesHeader&, const SavedEntriesHeader&) = default;
};
static_assert(sizeof(SavedEntriesHeader) == 64 && offsetof(SavedEntriesHeader, range) == 32);

/// The term and the consensus::Descriptor of an entry. If `first_seq` is 0, `payload_bytes` of membership follow. A
/// no-op has none.
struct SavedEntry {
  std::uint64_t term = 0;
  std::uint64_t first_seq = 0;
  std::int64_t first_stamp_ns = 0;
  std::int64_t last_stamp_ns = 0;
  Digest digest;
  std::uint32_t payload_bytes = 0;
  std::uint32_t records = 0;
};
static_assert(sizeof(SavedEntry) == 56 && offsetof(SavedEntry, digest) == 32);

/// Replaces the file. `entry_at` must have each entry of `range`.
[[nodiscard]] Result<void> save_entries(Disk& disk, const std::string& directory, const SavedRange& range,
                                        const std::function<consensus::Entry(consensus::Index)>& entry_at);

/// Returns the entries of `range`, or none if no file has exactly that range. Fails if the file is corrupt.
[[nodiscard]] Result<std::vector<consensus::Entry>> load_entries(Disk& disk, const std::string& directory,
                                                                 const SavedRange& range);

}  // namespace lockstep::cluster
