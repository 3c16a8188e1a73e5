// SPDX-License-Identifier: Apache-2.0
#include "runtime/cluster/catch_up_reader.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstdint>
#include <utility>

#include "runtime/cluster/log_entry.hpp"

namespace lockstep::cluster {

namespace {

/// Journal bytes scanned per step when searching for a batch that a peer needs. Small enough that even a slow disk
/// reads it well within an election timeout.
constexpr std::uint64_t seek_step_bytes = 1U << 20U;

}  // namespace

Result<BatchView> CatchUpReader::batch(consensus::Index index, const consensus::Entry& entry) {
  const auto matches = [&](const BatchView& found) {
    return entry.kind != consensus::EntryKind::batch || descriptor_of(*found.header) == entry.descriptor;
  };
  const auto missing = [&] {
    return fail(ErrorCode::incomplete,
                fmt::format("{}: batch {} is not available to send to a peer", parts_.directory, index));
  };
  if (const auto queued = parts_.barriers.find(index)) return matches(*queued) ? Result<BatchView>(*queued) : missing();
  const std::uint64_t end = parts_.sequencer.end().index;
  // Use the in-memory copy only if its buffer still holds this batch. A newer batch may have overwritten it.
  if (index <= end && index + parts_.pool.slabs() > end + 1 && parts_.pool.header(index).index == index) {
    std::erase_if(cursors_, [&](const auto& each) {
      return each.first == serving_ && each.second.reader.next_index() + parts_.pool.slabs() < index;
    });
    const BatchView found = parts_.pool.view(index);
    return matches(found) ? Result<BatchView>(found) : missing();
  }
  if (index > parts_.pool.written().read()) return missing();
  Cursor& cursor = *LOCKSTEP_TRY(cursor_near(index));
  if (cursor.is_seeking) return missing();  // The Raft engine will retry the request.
  if (const Copy* const copy = read(cursor, index); copy != nullptr && copy->term == entry.term) {
    if (const BatchView found{&copy->header, copy->payload}; matches(found)) return found;
  }
  cursors_.erase(serving_);
  return missing();
}

/// Returns the journal cursor of the peer being served. Reuses the existing cursor if it has a copy of batch `index` or
/// will soon reach that batch. Otherwise opens a new one.
Result<CatchUpReader::Cursor*> CatchUpReader::cursor_near(consensus::Index index) {
  if (const auto found = cursors_.find(serving_); found != cursors_.end()) {
    const consensus::Index next = found->second.reader.next_index();
    if (index + found->second.recent.size() >= next && index <= next + parts_.pool.slabs()) return &found->second;
  }
  auto reader = JournalReader::begin(parts_.disk, parts_.directory, index);
  if (!reader) parts_.repair.note_read_error(reader.error());
  if (!reader) return std::unexpected(reader.error());
  const bool is_seeking = !reader->pass(seek_step_bytes).value_or(true);
  return &cursors_.insert_or_assign(serving_, Cursor{std::move(*reader), is_seeking}).first->second;
}

/// Reads up to batch `index` and returns its copy, or null if the journal cannot supply it.
const CatchUpReader::Copy* CatchUpReader::read(Cursor& cursor, consensus::Index index) {
  while (cursor.reader.next_index() <= index) {
    const auto found = cursor.reader.next();
    if (!found) parts_.repair.note_read_error(found.error());
    if (!found || !*found) return nullptr;
    if (cursor.recent.size() > parts_.pool.slabs()) cursor.recent.pop_front();
    const BatchView& next = **found;
    cursor.recent.push_back({*next.header, cursor.reader.term(), {next.payload.begin(), next.payload.end()}});
  }
  const auto copy = std::ranges::find(cursor.recent, index, [](const Copy& each) { return each.header.index; });
  return copy == cursor.recent.end() ? nullptr : &*copy;
}

int CatchUpReader::advance() {
  int done = 0;
  for (auto& [peer, cursor] : cursors_) {
    if (!cursor.is_seeking) continue;
    cursor.is_seeking = !cursor.reader.pass(seek_step_bytes).value_or(true);
    ++done;
  }
  return done;
}

}  // namespace lockstep::cluster
