// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A checkpoint is a hash of the state of all shards. It is taken at a checkpoint or freeze record, and after the
/// first batch whose last sequence number reaches the next multiple of the checkpoint interval. Each executor writes
/// the digests of its shards into a slot of the CheckpointCollector's circular buffer, and continues. Once all
/// executors have written to a slot, the thread that calls poll() combines the digests into a checkpoint. An executor
/// waits only if all slots are full.

#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "journal/format/batch.hpp"
#include "lockstep/detail/digest.hpp"
#include "runtime/core/batch_pool.hpp"

namespace lockstep {

/// Digests of one shard at the end of a batch.
struct ShardDigests {
  Digest state;
  Digest effects;  ///< Running hash of the shard's output (replies, messages and failures) since the first batch.
};
static_assert(sizeof(ShardDigests) == 32);

struct Checkpoint {
  std::uint64_t batch = 0;
  std::uint64_t seq = 0;     ///< Last executed sequence number.
  std::int64_t time_ns = 0;  ///< Timestamp of the end of the batch.
  Digest root;               ///< Hash of the state of all shards.
  Digest effects;            ///< Hash of all output so far: replies, actor messages and failures.
  Digest chain;              ///< Cumulative hash of the journal up to this batch.

  friend bool operator==(const Checkpoint&, const Checkpoint&) = default;
};

/// The batches whose results a member has sent to clients, in its latest term as the leader.
struct ServedBatches {
  std::uint64_t after = 0;
  std::uint64_t last = 0;  ///< UINT64_MAX while the member accepts requests.
};

/// Returns true if a checkpoint is taken at the end of this batch.
[[nodiscard]] constexpr bool is_checkpoint(std::uint64_t first_seq, std::uint32_t record_count,
                                           std::uint64_t interval) {
  return (first_seq - 1) % interval + record_count >= interval;
}
[[nodiscard]] inline bool is_checkpoint(const BatchView& batch, std::uint64_t interval) {
  if (is_quiet(batch) && (is_only(batch, RecordKind::checkpoint) || is_only(batch, RecordKind::freeze))) return true;
  return is_checkpoint(batch.header->first_seq, batch.header->record_count, interval);
}

/// Returns the payload of a checkpoint record that first saves all hosted objects: the byte 1, and a u32 for each of
/// `rehashed_types`. The actors of those types are hashed anew, which adopts a handler's untracked writes.
[[nodiscard]] std::vector<std::byte> saving_checkpoint(std::span<const std::uint32_t> rehashed_types = {});
/// Returns the types in the payload of a checkpoint record.
[[nodiscard]] std::vector<std::uint32_t> rehashed_types(std::span<const std::byte> payload);

/// Returns true if this batch saves all hosted objects, so that the next release can take the state after it.
[[nodiscard]] inline bool saves_objects(const BatchView& batch) {
  if (!is_quiet(batch)) return false;
  return is_only(batch, RecordKind::freeze) ||
         (is_only(batch, RecordKind::checkpoint) && batch.payload.size() > sizeof(RecordHeader));
}

/// Builds a checkpoint from the digests of all shards, in shard order, using XXH3-128. The result's `root` hashes the
/// journal's initial settings (`genesis`) and the shards' state. Its `effects` hashes the handlers' output.
[[nodiscard]] Checkpoint combine(const BatchHeader& batch, const Digest& genesis, std::span<const ShardDigests> shards);

class CheckpointCollector {
 public:
  static constexpr std::uint64_t slot_count = 64;

  CheckpointCollector(std::uint32_t shards, std::uint32_t executors, const Digest& genesis);

  // Executor interface. Each executor calls open() and publish() for every checkpoint, in order.

  /// Storage for one checkpoint. Each executor fills in the digests of its own shards; executor 0 also fills in
  /// `batch`. open() returns nullopt if every slot holds a checkpoint that the consumer has not taken yet.
  struct Slot {
    BatchHeader* batch = nullptr;
    std::span<ShardDigests> shards;
  };
  [[nodiscard]] std::optional<Slot> open(std::uint32_t index);
  void publish(std::uint32_t index);

  // Consumer interface; single-threaded.

  /// Returns false if poll() would return nothing.
  [[nodiscard]] bool may_have_checkpoint() const { return filled_.front().read() != taken_.read(); }
  /// Returns the next checkpoint that all executors have reached, if any.
  [[nodiscard]] std::optional<Checkpoint> poll();

 private:
  struct Entry {
    BatchHeader batch;
    std::vector<ShardDigests> shards;
  };

  Digest genesis_;
  std::vector<Entry> slots_;
  std::vector<SharedCursor> filled_;  // Number of checkpoints published by each executor.
  SharedCursor taken_;                // Number of checkpoints consumed by poll().
};

}  // namespace lockstep
