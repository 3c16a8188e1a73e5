// SPDX-License-Identifier: Apache-2.0
#pragma once

/// JournalRun simulates one process lifetime for tests: it recovers a journal, appends seeded batches and records their
/// headers.

#include <deque>
#include <memory>

#include "journal/read/reader.hpp"
#include "journal/testing/batches.hpp"
#include "journal/write/recovery.hpp"
#include "journal/write/writer.hpp"

namespace lockstep {

inline constexpr JournalOptions small_journal{
    .segment_bytes = min_segment_bytes, .max_inflight = 4, .max_batch_bytes = 16 << 10, .max_record_bytes = 8 << 10};
/// Like small_journal, but with synced writes and segment packing enabled, as they are by default on a real node.
inline constexpr JournalOptions packed_journal = [] {
  JournalOptions options = small_journal;
  options.synced_writes = options.pack = true;
  return options;
}();

class JournalRun {
 public:
  /// Recovers `directory` and opens a writer. `history` holds the batch headers from all runs and is truncated to the
  /// recovered index.
  [[nodiscard]] static Result<std::unique_ptr<JournalRun>> start(Disk& disk, const std::string& directory,
                                                                 std::vector<BatchHeader>& history,
                                                                 std::uint64_t seed = 1,
                                                                 const JournalOptions& options = small_journal,
                                                                 std::span<const std::byte> schema = {}) {
    auto recovered =
        LOCKSTEP_TRY(recover(disk, {.directory = directory, .durability = options.durability, .seed = seed}));
    history.resize(std::min<std::size_t>(history.size(), recovered.position.index));
    std::unique_ptr<JournalRun> run(new JournalRun(history, seed, recovered.position, schema_id_of(schema)));
    run->writer_ = LOCKSTEP_TRY(JournalWriter::open(disk, std::move(recovered), options, schema));
    return run;
  }

  [[nodiscard]] JournalWriter& writer() { return *writer_; }
  [[nodiscard]] BatchMaker& maker() { return maker_; }
  void poll() { writer_->poll(now_ns_ += 1000); }
  void advance(std::int64_t by_ns) { now_ns_ += by_ns; }

  /// Polls until the writer can append. Returns false on failure or after 1000 polls.
  bool wait_for_capacity() {
    for (int iteration = 0; !writer_->can_append(); ++iteration) {
      if (writer_->failure() || iteration == 1000) return false;
      poll();
    }
    return true;
  }
  bool append(OwnedBatch batch) {
    if (!wait_for_capacity()) return false;
    while (!alive_.empty() && alive_.front().header.index <= writer_->released_index()) alive_.pop_front();
    alive_.push_back(std::move(batch));
    history_.push_back(alive_.back().header);
    writer_->append(alive_.back().view());
    return true;
  }
  bool append_random() { return wait_for_capacity() && append(maker_.make_random(6, 1500)); }
  /// Appends a batch so small that most of its 4096-byte block is padding.
  bool append_small() { return wait_for_capacity() && append(maker_.make_random(2, 600)); }
  /// Polls until all batches are durable. Returns false if the writer fails.
  bool settle() {
    while (!writer_->failure() && writer_->durable_index() < writer_->appended_index()) poll();
    return !writer_->failure();
  }
  /// Appends `batches` random batches and waits until they are durable.
  bool append_durable(int batches) {
    for (int i = 0; i < batches; ++i)
      if (!append_random()) return false;
    return settle();
  }
  /// Appends one batch with records of the given lengths and waits until it is durable.
  bool write_batch(const std::vector<std::uint32_t>& lengths) { return append(maker_.make(lengths)) && settle(); }

 private:
  JournalRun(std::vector<BatchHeader>& history, std::uint64_t seed, const JournalPosition& after,
             std::uint64_t schema_id)
      : history_(history), maker_(seed * 1000 + after.index, after, schema_id) {}

  std::vector<BatchHeader>& history_;
  BatchMaker maker_;
  std::deque<OwnedBatch> alive_;
  std::unique_ptr<JournalWriter> writer_;  // Must be destroyed before the batches in alive_.
  std::int64_t now_ns_ = 0;
};

/// Reads the journal and returns the number of batches. Fails on a read error or if a batch differs from `history`.
[[nodiscard]] inline Result<std::uint64_t> read_and_compare(Disk& disk, const std::string& directory,
                                                            const std::vector<BatchHeader>& history) {
  auto reader = LOCKSTEP_TRY(JournalReader::open(disk, directory));
  for (std::uint64_t count = 0;; ++count) {
    const auto batch = LOCKSTEP_TRY(reader.next());
    if (!batch) return count;
    const bool equal = count < history.size() &&
                       std::memcmp(batch->header, &history[count], sizeof(BatchHeader)) == 0 && !batch_defect(*batch);
    if (!equal) return fail(ErrorCode::diverged, "a batch read from the journal differs from the appended batch");
  }
}

}  // namespace lockstep
