// SPDX-License-Identifier: Apache-2.0
#include "runtime/storage/old_snapshots.hpp"

#include <algorithm>

#include "journal/read/reader.hpp"
#include "journal/snapshot/snapshots.hpp"
#include "runtime/core/genesis.hpp"

namespace lockstep {

Result<void> remove_unneeded_snapshots(Disk& disk, const std::string& directory, std::size_t keep,
                                       std::uint64_t previous_index) {
  const auto all = LOCKSTEP_TRY(list_snapshots(disk, directory));
  return remove_older_snapshots(disk, directory, keep, previous_index, [&](std::uint64_t index) {
    const auto snapshot = SnapshotReader::open(disk, directory + "/" + snapshot_name(index));
    const std::uint64_t frozen = snapshot ? decode_genesis(snapshot->genesis()).value_or(Genesis()).frozen_batch : 0;
    const auto is_earlier_in_release = [&](std::uint64_t other) { return frozen < other && other < index; };
    return frozen != 0 && std::ranges::none_of(all, is_earlier_in_release) &&
           JournalReader::begin(disk, directory, frozen + 1).has_value();
  });
}

}  // namespace lockstep
