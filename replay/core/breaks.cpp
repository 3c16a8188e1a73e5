// SPDX-License-Identifier: Apache-2.0
#include "replay/core/breaks.hpp"

#include <algorithm>

#include "cluster/recovery/member_state.hpp"
#include "journal/format/hard_state.hpp"
#include "journal/read/reader.hpp"
#include "journal/repair/skips.hpp"

namespace lockstep {
namespace {

/// Returns the breaks whose records are in the batches from `first_batch` to `last_batch`.
Result<std::vector<HistoryBreak>> read_break_records(const DataDirectory& directory, std::uint64_t first_batch,
                                                     std::uint64_t last_batch) {
  std::vector<HistoryBreak> found;
  if (first_batch > last_batch) return found;

  auto reader = LOCKSTEP_TRY(JournalReader::open(directory.disk(), directory.path(), first_batch));
  while (reader.position().index < last_batch) {
    const auto batch = reader.next();
    if (!batch && batch.error().code != ErrorCode::corrupt) return std::unexpected(batch.error());
    if (!batch && LOCKSTEP_TRY(reader.skip_corruption())) continue;
    if (!batch || !*batch) break;

    for (RecordCursor records((*batch)->payload); const auto record = records.next();)
      if (const auto each = break_in(*record)) found.push_back(*each);
  }
  return found;
}

/// A member that differs only from its own hash log needs no warning, because a replay is compared with that log.
std::optional<KnownBreak> read_fence(const DataDirectory& directory) {
  const auto member = cluster::read_member_state(directory.disk(), directory.path());
  if (!member || !member->fence || member->fence->has_lost_state()) return std::nullopt;

  const std::uint64_t equal_batch = member->fence->equal_batch;
  const Position equal = directory.after_batch(equal_batch).value_or(directory.first());
  const std::uint64_t last_batch = std::max(member->fence->batch, directory.last().batch);
  return KnownBreak{.range = {equal_batch, equal.seq, last_batch}, .is_fence = true};
}

}  // namespace

Result<std::vector<KnownBreak>> find_breaks(const DataDirectory& directory, std::uint64_t first_batch,
                                            std::uint64_t last_batch) {
  Disk& disk = directory.disk();
  std::vector<KnownBreak> found = LOCKSTEP_TRY(read_history_file(disk, directory.path())).breaks;
  const auto add = [&](const HistoryBreak& range) {
    if (range.exists() && !std::ranges::contains(found, range, &KnownBreak::range)) found.push_back({range});
  };

  // A snapshot or the hard state names only the last break. Others may precede it since the previous snapshot.
  const auto add_with_earlier = [&](const HistoryBreak& range, std::uint64_t previous_snapshot) -> Result<void> {
    if (std::ranges::contains(found, range, &KnownBreak::range)) return {};
    add(range);
    const std::uint64_t from = std::max(previous_snapshot, first_batch) + 1;
    const auto earlier = LOCKSTEP_TRY(read_break_records(directory, from, range.last_batch));
    std::ranges::for_each(earlier, add);
    return {};
  };

  std::uint64_t previous_snapshot = directory.oldest_batch();
  for (const auto& [batch, last_break] : directory.snapshot_breaks()) {
    LOCKSTEP_TRY(add_with_earlier(last_break, previous_snapshot));
    previous_snapshot = batch;
  }
  const HardState state = LOCKSTEP_TRY(load_hard_state(disk, directory.path()));
  LOCKSTEP_TRY(add_with_earlier(state.confirmed_break, previous_snapshot));

  const auto of_skips = LOCKSTEP_TRY(read_skip_breaks(disk, directory.path()));
  std::ranges::for_each(of_skips, add);
  if (auto fence = read_fence(directory)) found.push_back(std::move(*fence));

  std::erase_if(found, [&](const KnownBreak& each) {
    return each.range.last_batch < first_batch || each.range.equal_batch >= last_batch;
  });
  std::ranges::sort(found, {}, [](const KnownBreak& each) { return each.range.last_batch; });
  return found;
}

}  // namespace lockstep
