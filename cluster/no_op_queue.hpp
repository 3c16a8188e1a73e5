// SPDX-License-Identifier: Apache-2.0
#pragma once

/// NoOpQueue holds the no-op entries of new leaders at the end of the log when the batch pool has no free
/// buffer for them. Waiting for a buffer would deadlock: only a commit frees buffers, and a new leader commits nothing
/// until it has appended its no-op. Reserving buffers is not enough, because any number of leaders in a row may fail.
///
/// A queued no-op is journaled and replicated from the queue, and later moves to the pool. Not thread-safe.

#include <deque>
#include <optional>

#include "base/aligned_buffer.hpp"
#include "cluster/consensus/entry.hpp"
#include "journal/format/batch.hpp"

namespace lockstep::cluster {

class NoOpQueue {
 public:
  /// A batch that owns its payload. The payload is padded for the journal.
  struct NoOp {
    BatchHeader header;
    AlignedBuffer buffer;

    [[nodiscard]] BatchView view() const { return {&header, buffer.span().first(header.payload_bytes)}; }
  };

  /// Builds the no-op batch that the leader of `term` appends after `end`.
  [[nodiscard]] static NoOp build(const JournalPosition& end, consensus::Term term);

  /// Copies `batch` to the end of the queue. Returns false if the batch is not a leader's no-op entry.
  [[nodiscard]] bool push(const BatchView& batch);
  [[nodiscard]] bool empty() const { return no_ops_.empty(); }
  void pop() { no_ops_.pop_front(); }
  void truncate_after(consensus::Index index);

  /// Returns the queued batch with this index. The view is valid until the batch leaves the queue.
  [[nodiscard]] std::optional<BatchView> find(consensus::Index index) const;
  /// Returns the position after the last queued batch, or nullopt if the queue is empty.
  [[nodiscard]] std::optional<JournalPosition> end() const;

 private:
  std::deque<NoOp> no_ops_;
};

}  // namespace lockstep::cluster
