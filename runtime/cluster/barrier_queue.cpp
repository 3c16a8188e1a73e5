// SPDX-License-Identifier: Apache-2.0
#include "runtime/cluster/barrier_queue.hpp"

#include <algorithm>
#include <utility>

#include "journal/format/block.hpp"
#include "runtime/cluster/log_entry.hpp"

namespace lockstep::cluster {

BarrierQueue::Barrier BarrierQueue::build(const JournalPosition& end, consensus::Term term) {
  // A barrier is the no-op entry that a new leader appends. Its payload is the term, so that the barriers of different
  // leaders at the same index have different chain hashes.
  RecordHeader record;
  record.kind = RecordKind::barrier;
  record.length = sizeof term;
  record.seq = end.seq + 1;
  record.timestamp_ns = end.time_ns;
  const std::size_t bytes = record_bytes(sizeof term);
  AlignedBuffer buffer(bytes);
  std::ranges::copy(object_bytes(record), buffer.data());
  std::ranges::copy(object_bytes(term), buffer.data() + sizeof record);
  pad_for_journal(buffer.span(), bytes);
  const BatchHeader header = seal_batch(end, {.payload = buffer.span().first(bytes),
                                              .record_count = 1,
                                              .first_time_ns = end.time_ns,
                                              .last_time_ns = end.time_ns,
                                              .schema_id = 0});
  return {header, std::move(buffer)};
}

bool BarrierQueue::push(const BatchView& batch) {
  if (!is_barrier(batch)) return false;
  AlignedBuffer buffer(batch.payload.size());
  std::ranges::copy(batch.payload, buffer.data());
  pad_for_journal(buffer.span(), batch.payload.size());
  barriers_.push_back({*batch.header, std::move(buffer)});
  return true;
}

void BarrierQueue::truncate_after(consensus::Index index) {
  while (!barriers_.empty() && barriers_.back().header.index > index) barriers_.pop_back();
}

std::optional<BatchView> BarrierQueue::find(consensus::Index index) const {
  if (barriers_.empty() || index < barriers_.front().header.index || index > barriers_.back().header.index)
    return std::nullopt;
  return barriers_[index - barriers_.front().header.index].view();
}

std::optional<JournalPosition> BarrierQueue::end() const {
  return barriers_.empty() ? std::nullopt : std::optional(position_after(barriers_.back().header));
}

}  // namespace lockstep::cluster
