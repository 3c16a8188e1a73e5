// SPDX-License-Identifier: Apache-2.0
#include "runtime/cluster/catch_up_reader.hpp"

#include <fmt/format.h>

#include <cstdint>
#include <utility>

#include "runtime/cluster/log_entry.hpp"

namespace lockstep::cluster {

namespace {

/// Bytes scanned per step when seeking a batch for a peer. A slow disk reads this well within an election timeout.
constexpr std::uint64_t seek_step_bytes = 8U << 20U;

}  // namespace

Result<BatchView> CatchUpReader::batch(consensus::Index index, const consensus::Entry& entry) {
  const auto matches = [&](const BatchView& found) {
    return entry.kind != consensus::EntryKind::batch || descriptor_of(*found.header) == entry.descriptor;
  };
  const auto missing = [&] {
    return fail(ErrorCode::incomplete,
                fmt::format("{}: batch {} is not available to send to a peer", parts_.directory, index));
  };
  const std::uint64_t end = parts_.sequencer.end().index;
  // Use the in-memory copy only if its buffer still holds this batch. A newer batch may have overwritten it.
  if (index <= end && index + parts_.pool.slabs() > end + 1 && parts_.pool.header(index).index == index) {
    const BatchView found = parts_.pool.view(index);
    return matches(found) ? Result<BatchView>(found) : missing();
  }
  auto reader = readers_.find(serving_);
  if (reader == readers_.end() || reader->second.next_index() != index) {
    auto begun = JournalReader::begin(parts_.disk, parts_.directory, index);
    if (!begun) parts_.repair.note_read_error(begun.error());
    if (!begun) return std::unexpected(begun.error());
    reader = readers_.insert_or_assign(serving_, std::move(*begun)).first;
  }
  if (!reader->second.pass(seek_step_bytes).value_or(true)) {
    seeking_.insert(serving_);
    return missing();  // The Raft engine will retry the request.
  }
  const auto found = reader->second.next();
  if (!found) parts_.repair.note_read_error(found.error());
  if (found && *found && reader->second.term() == entry.term && matches(**found)) return **found;
  readers_.erase(reader);
  return missing();
}

int CatchUpReader::advance() {
  const auto done = static_cast<int>(seeking_.size());
  std::erase_if(seeking_, [&](consensus::NodeId peer) {
    const auto reader = readers_.find(peer);
    return reader == readers_.end() || reader->second.pass(seek_step_bytes).value_or(true);
  });
  return done;
}

}  // namespace lockstep::cluster
