// SPDX-License-Identifier: Apache-2.0
#pragma once

/// BatchMaker generates consecutive valid batches of seeded random records, aligned and padded for the journal.

#include <random>
#include <vector>

#include "base/aligned_buffer.hpp"
#include "journal/format/batch.hpp"
#include "journal/format/block.hpp"

namespace lockstep {

/// A batch that owns its buffer.
struct OwnedBatch {
  BatchHeader header;
  AlignedBuffer buffer;
  [[nodiscard]] BatchView view() const { return {&header, buffer.span().first(header.payload_bytes)}; }
};

class BatchMaker {
 public:
  explicit BatchMaker(std::uint64_t seed, const JournalPosition& after = {}, std::uint64_t schema_id = 0)
      : random_(seed), position_(after), schema_id_(schema_id) {}

  /// Returns a batch with one record per entry of `lengths`.
  [[nodiscard]] OwnedBatch make(const std::vector<std::uint32_t>& lengths) {
    OwnedBatch batch;
    std::size_t bytes = 0;
    for (const std::uint32_t length : lengths) bytes += record_bytes(length);
    batch.buffer = AlignedBuffer(bytes);
    const std::int64_t first_time_ns = position_.time_ns + 10;
    const BatchContent content{.payload = batch.buffer.span().first(bytes),
                               .record_count = static_cast<std::uint32_t>(lengths.size()),
                               .first_time_ns = first_time_ns,
                               .last_time_ns = first_time_ns + static_cast<std::int64_t>(lengths.size()),
                               .schema_id = schema_id_};
    std::size_t at = 0;
    for (std::size_t i = 0; i < lengths.size(); ++i)
      at += write_record(position_.seq + 1 + i, first_time_ns + static_cast<std::int64_t>(i), lengths[i],
                         batch.buffer.span(), at);
    pad_for_journal(batch.buffer.span(), bytes);
    batch.header = seal_batch(position_, content);
    position_ = position_after(batch.header);
    return batch;
  }

  /// Returns a batch of 0 to `max_records` records, each of at most `max_length` bytes.
  [[nodiscard]] OwnedBatch make_random(std::uint32_t max_records, std::uint32_t max_length) {
    std::vector<std::uint32_t> lengths(random_() % (max_records + 1));
    for (std::uint32_t& length : lengths) length = static_cast<std::uint32_t>(random_() % (max_length + 1));
    return make(lengths);
  }

  [[nodiscard]] const JournalPosition& position() const { return position_; }

 private:
  std::size_t write_record(std::uint64_t seq, std::int64_t time_ns, std::uint32_t length, std::span<std::byte> buffer,
                           std::size_t at) {
    RecordHeader record;
    record.length = length;
    record.key = random_();
    record.seq = seq;
    record.timestamp_ns = time_ns;
    const auto payload = buffer.subspan(at + sizeof record, length);
    for (std::byte& byte : payload) byte = static_cast<std::byte>(random_());
    std::memcpy(buffer.data() + at, &record, sizeof record);
    return record_bytes(length);
  }

  std::mt19937_64 random_;
  JournalPosition position_;
  std::uint64_t schema_id_;
};

}  // namespace lockstep
