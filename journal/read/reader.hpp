// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Reads the batches of a journal in order. Verifies checksums, digests, the hash chain and the continuity of indexes,
/// sequence numbers and timestamps. Corruption of durable data is an error. Invalid data that is not known to have been
/// durable counts as the end of the journal, and tail() reports it. Truncated batches are omitted
/// (journal/read/reader.hpp).
///
/// The reader never writes or locks, so it can follow a live journal: call next() again after it returns nullopt. On a
/// live cluster member, a returned batch may be truncated later, and indexes then go backwards. Single-threaded.

#include <algorithm>
#include <compare>
#include <optional>
#include <string>
#include <vector>

#include "journal/format/hard_state.hpp"
#include "journal/read/block_stream.hpp"
#include "journal/read/tail_classification.hpp"

namespace lockstep {

struct BlockLocation {
  std::uint64_t segment_id = 0;
  std::uint64_t offset = 0;
  auto operator<=>(const BlockLocation&) const = default;
};

/// Determines whether a batch was later truncated. Truncation appends a TRUNCATE block instead of erasing batches, so
/// LookAhead reads ahead (usually a few blocks) until a block discards the batch or records it as committed. A running
/// node can still truncate an uncommitted batch afterwards. Single-threaded.
class LookAhead {
 public:
  /// Starts at the first block of `segment_id`.
  LookAhead(Disk& disk, std::string directory, std::uint64_t segment_id)
      : disk_(&disk), directory_(std::move(directory)), segment_(disk), segment_id_(segment_id - 1) {}

  /// Returns true if batch `index`, stored at `batch`, was truncated. Calls must be in ascending journal order.
  [[nodiscard]] bool is_truncated(BlockLocation batch, std::uint64_t index);
  /// Returns an error if the last is_truncated() result may be wrong, because a later block is corrupt and could have
  /// been a TRUNCATE block.
  [[nodiscard]] const std::optional<Error>& corruption_ahead() const { return corruption_ahead_; }
  void expect_live_tail() { has_live_tail_ = true; }

 private:
  struct Truncate {
    BlockLocation at;
    std::uint64_t last_index = 0;  ///< Index of the last batch that the truncation keeps.
  };
  struct Corruption {
    BlockLocation at;
    /// Commit index known before the corrupt block. That block cannot have truncated batches up to this index.
    std::uint64_t commit_index = 0;
    Error error;
  };

  /// Advances by one block. Returns false at the end of the journal.
  [[nodiscard]] bool step();
  [[nodiscard]] bool open_next();
  [[nodiscard]] bool skip_corrupt_block(const BlockExamination& bad);

  Disk* disk_;
  std::string directory_;
  BlockStream segment_;
  std::uint64_t segment_id_;
  bool exhausted_ = true;  ///< The open segment has no more blocks to read, or no segment is open.
  bool has_live_tail_ = false;
  BlockLocation end_;  ///< Where the journal last ended. Cached to avoid rescanning the unused rest of the segment.
  std::uint64_t commit_index_ = 0;
  std::vector<Truncate> truncates_;
  std::vector<Corruption> corruptions_;
  std::optional<Error> corruption_ahead_;
};

class JournalReader {
 public:
  /// Opens the journal and seeks to `from_index` (0: the oldest batch), or to the end if that comes first. Skipped
  /// batches are verified, and the first next() reports any corruption in them. Fails if the directory has no journal,
  /// or with ErrorCode::incomplete if the batch was pruned.
  [[nodiscard]] static Result<JournalReader> open(Disk& disk, const std::string& directory,
                                                  std::uint64_t from_index = 1);
  /// Like open(), but lets the caller seek in small steps. Goes only to the start of the segment that holds
  /// `from_index`. Then call pass() until it returns true.
  [[nodiscard]] static Result<JournalReader> begin(Disk& disk, const std::string& directory, std::uint64_t from_index);
  /// Continues the seek that begin() started, reading about `bytes` bytes. Returns true when the seek is complete.
  [[nodiscard]] Result<bool> pass(std::uint64_t bytes);

  /// Makes the search for truncations end at an unwritten block. By default, it first scans the rest of the segment for
  /// signs of corruption, which is too slow to repeat after every few batches of a running node.
  void expect_live_tail() {
    if (ahead_) ahead_->expect_live_tail();
  }

  /// Returns the next batch, or nullopt at the end. The view is valid until the next call.
  [[nodiscard]] Result<std::optional<BatchView>> next();

  /// After a corruption error, resumes at the next valid block without checking that it continues from the previous
  /// one. Returns false if no block follows. The lost batches are those between position() at the error and the next
  /// batch returned. No batch is lost if only a segment header was corrupt and the header can be reconstructed.
  [[nodiscard]] Result<bool> skip_corruption();

  /// Returns the index of the batch that next() is expected to return.
  [[nodiscard]] std::uint64_t next_index() const { return std::max(position_.index + 1, from_index_); }
  /// Returns the position after the last batch read or skipped.
  [[nodiscard]] const JournalPosition& position() const { return position_; }
  /// Returns the Raft term of the last batch returned.
  [[nodiscard]] std::uint64_t term() const { return term_; }
  /// Returns the segment of the last batch returned.
  [[nodiscard]] const BlockStream& segment() const { return segment_; }
  /// Returns the highest commit index read so far.
  [[nodiscard]] std::uint64_t commit_index() const { return commit_index_; }
  /// Returns the binary schema of a batch that has been read, or an empty span if no segment has it. The id 0 selects
  /// the schema that was read last. In a repaired segment, that may be empty until a batch has another id.
  [[nodiscard]] std::span<const std::byte> schema(std::uint64_t schema_id) const;
  /// Describes any invalid data at the end of the journal. Call it after next() has returned nullopt.
  [[nodiscard]] const std::optional<Finding>& tail() const { return tail_; }
  [[nodiscard]] const HardState& hard_state() const { return hard_state_; }
  /// Returns an error if the last batch returned might no longer be part of the log. That is the case if a later block
  /// is unreadable and could be a log truncation (TRUNCATE block) that discards the batch.
  [[nodiscard]] std::optional<Error> corruption_ahead() const {
    return ahead_ ? ahead_->corruption_ahead() : std::nullopt;
  }

 private:
  struct Schema {
    std::uint64_t id = 0;
    std::vector<std::byte> bytes;
  };

  JournalReader(Disk& disk, std::string directory, const HardState& hard_state, std::uint64_t from_index)
      : disk_(&disk),
        directory_(std::move(directory)),
        hard_state_(hard_state),
        from_index_(from_index),
        segment_(disk) {}

  [[nodiscard]] Result<void> find_start();
  /// Returns the position before the segment's first block, or nullopt if that block is not valid.
  [[nodiscard]] Result<std::optional<JournalPosition>> start_of(std::uint64_t id);
  [[nodiscard]] Result<std::optional<BatchView>> next_batch();
  [[nodiscard]] Result<bool> open_segment(std::uint64_t id);
  [[nodiscard]] Result<bool> next_segment();
  [[nodiscard]] Result<bool> at_end(const BlockExamination& bad);
  [[nodiscard]] Result<bool> later_segment_has_blocks() const;
  [[nodiscard]] Error corruption(std::string_view cause) const;
  void keep_schema(const BlockExamination& block);
  void borrow_schema(std::uint64_t schema_id);

  Disk* disk_;
  std::string directory_;
  HardState hard_state_;
  std::uint64_t from_index_;
  BlockStream segment_;
  std::uint64_t segment_id_ = 0;
  bool sealed_ = true;  ///< The open segment's final block has been read, or no segment is open.
  /// Offset of the invalid block that at_end() last classified. Cached to avoid rescanning the rest of the segment.
  std::uint64_t classified_offset_ = 0;
  /// The open segment is the oldest one left after pruning. Its first block was once durable, so an invalid first block
  /// there is corruption, not the end of the journal.
  bool begins_journal_ = false;
  std::uint64_t reported_header_id_ = 0;  ///< Segment whose corrupt header was already reported.
  std::optional<Error> pending_error_;    ///< Corruption found while seeking; next() returns it.
  bool gap_ = false;                      ///< The last error was caused by an intact block that was out of sequence.
  bool position_known_ = false;
  JournalPosition position_;
  BatchCursor batches_;  ///< The unread batches of the latest block.
  std::uint64_t block_offset_ = 0;
  std::uint64_t term_ = 0;
  std::uint64_t commit_index_ = 0;
  std::vector<Schema> schemas_;
  std::uint64_t last_schema_id_ = 0;
  bool has_live_tail_ = false;  // A concurrent writer was seen.
  /// Reads ahead to find batches that a later TRUNCATE block discards. Unset if the journal has no such blocks.
  std::optional<LookAhead> ahead_;
  std::optional<Finding> tail_;
};

/// Returns the payload of a SCHEMA block with this id from the start of any segment, or nothing. Blocking.
[[nodiscard]] std::vector<std::byte> find_schema(Disk& disk, const std::string& directory, std::uint64_t schema_id);

}  // namespace lockstep
