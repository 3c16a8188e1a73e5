// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A RecordFinder reads journal records by sequence number. It caches the most recently used batches, so it reads
/// the journal only once if the lookups are in roughly ascending order. Not thread-safe.

#include <list>

#include "journal/read/reader.hpp"
#include "replay/core/data_directory.hpp"

namespace lockstep {

class RecordFinder {
 public:
  explicit RecordFinder(const DataDirectory& directory) : directory_(directory) {}

  /// Returns a record, which is valid until the next call. Searches `nearby` before reading the journal.
  [[nodiscard]] Result<RecordView> find(std::uint64_t seq, const std::optional<BatchView>& nearby = {});

 private:
  struct Batch {
    std::uint64_t first_seq = 0;
    std::vector<std::byte> payload;
    std::vector<RecordView> records;
  };

  [[nodiscard]] Result<BatchView> read_batch(std::uint64_t seq);

  const DataDirectory& directory_;
  std::optional<JournalReader> reader_;
  std::list<Batch> batches_;  // The most recently used batch comes first.
};

}  // namespace lockstep
