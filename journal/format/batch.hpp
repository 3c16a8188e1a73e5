// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A batch is one Raft log entry: an immutable run of consecutive records (messages). It is the unit of journal writes,
/// replication and execution. Its header is identical on every replica. Node-local storage details are in BlockHeader.
/// Header layout, with byte offsets:
///      0       8           16           24          32            36              40
///     +-------+-----------+------------+-----------+-------------+---------------+-----------+
///     | index | first seq | first time | last time | record count| payload bytes | schema id |
///     +-------+-----------+------------+-----------+-------------+---------------+-----------+
///     | payload digest 16 | previous chain 16      | chain 16                    | zero 32   |
///     +-------------------+------------------------+-----------------------------+-----------+
///      48                  64                       80                            96         128
///
/// The payload is the concatenated records (journal/format/record.hpp). A batch without records is a tick: it only
/// advances time, and its two timestamps are equal. All functions are pure.

#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>

#include "journal/format/history_break.hpp"
#include "journal/format/operator_name.hpp"
#include "journal/format/record.hpp"
#include "journal/format/skip.hpp"
#include "lockstep/detail/digest.hpp"

namespace lockstep {

struct BatchHeader {
  std::uint64_t index = 0;         ///< Log index; contiguous from 1.
  std::uint64_t first_seq = 0;     ///< Sequence number of the first record. In an empty batch, the next unused number.
  std::int64_t first_time_ns = 0;  ///< Timestamp of the first record, or of the batch if it has no records.
  std::int64_t last_time_ns = 0;   ///< Timestamp of the last record, or of the batch if it has no records.
  std::uint32_t record_count = 0;
  std::uint32_t payload_bytes = 0;
  std::uint64_t schema_id = 0;  ///< XXH3-64 of the program's manifest (its actor and message types), or 0.
  Digest payload_digest;        ///< See hash_payload().
  Digest prev_chain;            ///< Chain hash of the previous batch; zero for batch 1.
  Digest chain;                 ///< Running hash of the journal up to this batch; see batch_chain().
  std::uint64_t zero[4] = {};
};
static_assert(sizeof(BatchHeader) == 128 && alignof(BatchHeader) == 8);
static_assert(offsetof(BatchHeader, record_count) == 32 && offsetof(BatchHeader, schema_id) == 40);
static_assert(offsetof(BatchHeader, payload_digest) == 48 && offsetof(BatchHeader, chain) == 80);

/// Returns the number of 4096-byte sectors that a payload covers.
[[nodiscard]] constexpr std::size_t sector_count(std::size_t payload_bytes) {
  return (payload_bytes + 4095) / 4096;
}
/// Returns a payload's digest, reading each byte once. The digest starts as zero. For each sector, it is replaced by
/// the XXH3-128 of itself and the sector's XXH3-128. The last sector may be short. Unless `sector_hashes` is empty, it
/// receives the low 32 bits of each sector's hash, and must have sector_count() elements.
[[nodiscard]] Digest hash_payload(std::span<const std::byte> payload, std::span<std::uint32_t> sector_hashes = {});

/// Computes the chain hash: XXH3-128 of the previous chain hash, first seq, both timestamps, schema id, record count,
/// payload size and payload digest. Journals with the same chain hash at batch N are identical up to N.
[[nodiscard]] Digest batch_chain(const BatchHeader& header);

/// A point between two batches. It holds the values that the next batch continues from.
struct JournalPosition {
  std::uint64_t index = 0;   ///< Index of the preceding batch; 0 at the start of the journal.
  std::uint64_t seq = 0;     ///< Sequence number of the preceding record.
  std::int64_t time_ns = 0;  ///< Last timestamp of the preceding batch.
  Digest chain;

  friend bool operator==(const JournalPosition&, const JournalPosition&) = default;
};

[[nodiscard]] JournalPosition position_after(const BatchHeader& batch);
/// Builds a stand-in for the header of the batch that ends at `position`. Used when only the position is known, as
/// after loading a snapshot. The header describes no records.
[[nodiscard]] BatchHeader batch_at(const JournalPosition& position);

/// The input of seal_batch(): the encoded records of one batch, and the facts about them that go into its header.
struct BatchContent {
  std::span<const std::byte> payload;
  std::uint32_t record_count = 0;
  std::int64_t first_time_ns = 0;
  std::int64_t last_time_ns = 0;
  std::uint64_t schema_id = 0;
  std::span<std::uint32_t> sector_hashes = {};  ///< Output: see hash_payload().
};
/// Builds the header, including its hashes, for a batch that holds `content` and follows position `after`.
[[nodiscard]] BatchHeader seal_batch(const JournalPosition& after, const BatchContent& content);

/// A non-owning view of a batch. A view into the sequencer's buffers is valid until every consumer has finished with
/// the batch. A view from a journal reader is valid until the reader's next call.
struct BatchView {
  const BatchHeader* header = nullptr;
  std::span<const std::byte> payload;
  /// From the call of hash_payload() that computed or verified the digest. If it is empty, the journal hashes again.
  std::span<const std::uint32_t> sector_hashes = {};
};

struct RecordView {
  const RecordHeader* header = nullptr;
  std::span<const std::byte> payload;  ///< The message bytes, without the prefix and the key.

  [[nodiscard]] RecordPrefix prefix() const { return record_prefix(*header); }
  /// Returns the prefix, the key and the payload.
  [[nodiscard]] std::span<const std::byte> body() const {
    return {reinterpret_cast<const std::byte*>(header + 1), header->length};
  }
};

/// Iterates over the records of an untrusted payload. Stops and sets corrupt() if a record overruns the payload.
class RecordCursor {
 public:
  explicit RecordCursor(std::span<const std::byte> batch_payload) : rest_(batch_payload) {}
  [[nodiscard]] std::optional<RecordView> next() {
    if (rest_.empty()) return std::nullopt;
    const auto* const header = reinterpret_cast<const RecordHeader*>(rest_.data());
    corrupt_ = rest_.size() < sizeof(RecordHeader) || rest_.size() < record_bytes(header->length) ||
               header->length < payload_offset(*header);
    if (corrupt_) return std::nullopt;
    const RecordView record{header,
                            rest_.subspan(sizeof(RecordHeader), header->length).subspan(payload_offset(*header))};
    rest_ = rest_.subspan(record_bytes(header->length));
    return record;
  }
  [[nodiscard]] bool corrupt() const { return corrupt_; }

 private:
  std::span<const std::byte> rest_;
  bool corrupt_ = false;
};

/// Validates the digest, chain hash, record count, sequence numbers and timestamps of a batch.
/// Returns the first defect, if any.
[[nodiscard]] std::optional<const char*> batch_defect(const BatchView& batch);

/// Returns true if the batch consists of one record of this kind.
[[nodiscard]] inline bool is_only(const BatchView& batch, RecordKind kind) {
  if (batch.header->record_count != 1 || batch.payload.size() < sizeof(RecordHeader)) return false;
  return reinterpret_cast<const RecordHeader*>(batch.payload.data())->kind == kind &&
         RecordCursor(batch.payload).next();
}

/// Returns true for record kinds that, when alone in a batch, run no handler at all, not even for timers or deferred
/// messages. They are a new leader's no-op, a checkpoint, a retry and the steps of an upgrade. Such a batch has schema
/// id 0, because any release of the program can write it.
[[nodiscard]] constexpr bool is_quiet(RecordKind only_record) {
  using enum RecordKind;
  return only_record == no_op || only_record == checkpoint || only_record == freeze || only_record == activate ||
         only_record == abandon || only_record == retry;
}
[[nodiscard, gnu::always_inline]] inline bool is_quiet(const BatchView& batch) {
  if (batch.header->schema_id != 0 || batch.header->record_count != 1) return false;
  const auto record = RecordCursor(batch.payload).next();
  return record && is_quiet(record->header->kind);
}

/// Returns true if the batch's only record is a skip record.
[[nodiscard]] inline bool is_skip(const BatchView& batch) {
  return is_only(batch, RecordKind::skip);
}
/// Returns true if the batch's only record is a skip or a retry.
[[nodiscard]] inline bool is_verdict(const BatchView& batch) {
  if (batch.header->record_count != 1) return false;
  const auto record = RecordCursor(batch.payload).next();
  return record && (record->header->kind == RecordKind::skip || record->header->kind == RecordKind::retry);
}
/// Returns true if the batch's only record is a verdict or a break.
[[nodiscard]] inline bool is_decision(const BatchView& batch) {
  return batch.header->record_count == 1 && (is_verdict(batch) || is_only(batch, RecordKind::history_break));
}
/// Returns nullopt unless the record, or the batch's only record, is a valid skip record.
[[nodiscard]] std::optional<Skip> skipped_by(const RecordView& record);
[[nodiscard]] std::optional<Skip> skipped_by(const BatchView& batch);
/// Returns nullopt unless the record is a valid break record, or a skip record with a break.
[[nodiscard]] std::optional<HistoryBreak> break_in(const RecordView& record);
/// Returns the operator who has ordered a record, if the record names one.
[[nodiscard]] OperatorName operator_of(const RecordView& record);

/// A batch together with its Raft metadata, which the chain hash does not cover.
struct StoredBatch {
  BatchView batch;
  std::uint64_t term = 0;    ///< Raft term.
  bool is_committed = true;  ///< True if the batch is known to be committed.
};

}  // namespace lockstep
