// SPDX-License-Identifier: Apache-2.0
#include "cluster/no_op_queue.hpp"

#include <algorithm>
#include <utility>

#include "cluster/log_entry.hpp"
#include "journal/format/block.hpp"

namespace lockstep::cluster {

NoOpQueue::NoOp NoOpQueue::build(const JournalPosition& end, consensus::Term term) {
  // The payload is the term, so that the no-ops of different
  // leaders at the same index have different chain hashes.
  RecordHeader record;
  record.kind = RecordKind::no_op;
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

bool NoOpQueue::push(const BatchView& batch) {
  if (!is_no_op(batch)) return false;
  AlignedBuffer buffer(batch.payload.size());
  std::ranges::copy(batch.payload, buffer.data());
  pad_for_journal(buffer.span(), batch.payload.size());
  no_ops_.push_back({*batch.header, std::move(buffer)});
  return true;
}

void NoOpQueue::truncate_after(consensus::Index index) {
  while (!no_ops_.empty() && no_ops_.back().header.index > index) no_ops_.pop_back();
}

std::optional<BatchView> NoOpQueue::find(consensus::Index index) const {
  if (no_ops_.empty() || index < no_ops_.front().header.index || index > no_ops_.back().header.index)
    return std::nullopt;
  return no_ops_[index - no_ops_.front().header.index].view();
}

[[gnu::no_stack_protector]] std::optional<JournalPosition> NoOpQueue::end() const {
  return no_ops_.empty() ? std::nullopt : std::optional(position_after(no_ops_.back().header));
}

}  // namespace lockstep::cluster
