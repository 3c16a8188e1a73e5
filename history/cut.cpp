// SPDX-License-Identifier: Apache-2.0
#include "history/cut.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <filesystem>
#include <set>

#include "base/log.hpp"
#include "journal/disk/file_contents.hpp"
#include "journal/format/hard_state.hpp"
#include "journal/snapshot/snapshots.hpp"

namespace lockstep {
namespace {

/// Copies the first snapshot after each of `barriers`, unless the cut ends before it.
Result<void> copy_later_snapshots(History& history, const std::set<std::uint64_t>& barriers, std::uint64_t last_batch,
                                  const std::string& to) {
  DataDirectory whole = history.directory();
  const HardState state = LOCKSTEP_TRY(load_hard_state(whole.disk(), whole.path()));
  if (state.is_member()) last_batch = std::min(last_batch, state.snapshot_index);  // A majority has confirmed these.

  for (const std::uint64_t barrier : barriers) {
    const std::optional<Position> snapshot = LOCKSTEP_TRY(history.snapshot_after(whole, barrier));
    if (!snapshot || snapshot->batch > last_batch) continue;

    const std::string name = snapshot_name(snapshot->batch);
    const Result<void> intact = verify_snapshot(whole.disk(), whole.path() + "/" + name);
    if (intact) LOCKSTEP_TRY(copy_file(whole.disk(), whole.path() + "/" + name, to, name));
    if (!intact) log(LogLevel::warning, "snapshot", "skipped: {}", intact.error().message);
  }
  return {};
}

Result<void> carry_executable(History& history, const Release& release, const std::string& to) {
  if (LOCKSTEP_TRY(history.executables().copy(release, to + "/" + carried_executable_name(release)))) return {};
  return fail(ErrorCode::incomplete,
              fmt::format("cannot copy the executable of release {}, because it is missing; pass --releases DIR, where "
                          "DIR contains NAME-{}",
                          release.genesis.release, release.genesis.executable_number()));
}

Result<void> add_history(History& history, const HistorySpan& span, CutExecutables executables, const std::string& to) {
  const DataDirectory& whole = history.directory();
  HistoryFile content = LOCKSTEP_TRY(read_history_file(whole.disk(), whole.path()));
  content.breaks = LOCKSTEP_TRY(history.breaks_in(span));
  content.gaps.clear();
  LOCKSTEP_TRY(write_history_file(whole.disk(), to, content));

  std::set<std::uint64_t> barriers;
  for (const KnownBreak& known : content.breaks) barriers.insert(known.range.last_batch);
  for (const Release& release : whole.releases()) {
    if (release.last_batch() < span.first_batch - 1 || release.first_batch() > span.last_batch) continue;
    if (release.first_batch() >= span.first_batch) barriers.insert(release.first_batch() - 1);
    if (executables == CutExecutables::carry) LOCKSTEP_TRY(carry_executable(history, release, to));
  }
  return copy_later_snapshots(history, barriers, span.last_batch, to);
}

}  // namespace

Result<Slice> cut_history(History& history, SliceRequest request, CutExecutables executables) {
  request.add_files = [&](const JournalPosition& before, const JournalPosition& last) {
    return add_history(history, {before.index + 1, last.index, before.seq + 1, last.seq}, executables, request.to);
  };
  return cut_slice(history.directory().disk(), request);
}

}  // namespace lockstep
