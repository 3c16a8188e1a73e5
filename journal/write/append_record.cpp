// SPDX-License-Identifier: Apache-2.0
#include "journal/write/append_record.hpp"

#include <algorithm>
#include <cstring>
#include <utility>

#include "base/aligned_buffer.hpp"
#include "journal/format/batch.hpp"
#include "journal/format/block.hpp"

namespace lockstep {
namespace {

/// A batch containing a single record.
struct RecordBatch {
  AlignedBuffer buffer;
  BatchHeader header;

  RecordBatch(const JournalPosition& after, RecordHeader record, std::span<const std::byte> payload,
              std::int64_t now_ns, std::uint64_t schema_id)
      : buffer(record_bytes(payload.size())) {
    record.length = static_cast<std::uint32_t>(payload.size());
    record.seq = after.seq + 1;
    record.timestamp_ns = std::max(after.time_ns, now_ns);
    std::memcpy(buffer.data(), &record, sizeof record);
    if (!payload.empty()) std::memcpy(buffer.data() + sizeof record, payload.data(), payload.size());
    pad_for_journal(buffer.span(), record_bytes(payload.size()));
    header = seal_batch(after, {.payload = buffer.span().first(record_bytes(payload.size())),
                                .record_count = 1,
                                .first_time_ns = record.timestamp_ns,
                                .last_time_ns = record.timestamp_ns,
                                .schema_id = schema_id});
  }
  [[nodiscard]] BatchView view() const { return {&header, buffer.span().first(header.payload_bytes)}; }
};

/// Polls the writer until `done()` is true, the writer fails or the disk is full.
template <class Done>
Result<void> poll_until(JournalWriter& writer, Done&& done) {
  for (std::int64_t poll_ns = 0; !done(); poll_ns += 1000) {
    writer.poll(poll_ns);
    if (writer.failure()) return std::unexpected(*writer.failure());
    if (writer.out_of_space()) return std::unexpected(*writer.out_of_space());
  }
  return {};
}

}  // namespace

Result<BatchHeader> append_record(Disk& disk, Recovered&& recovered, RecordHeader record,
                                  std::span<const std::byte> payload, std::int64_t now_ns,
                                  std::span<const std::byte> schema, const JournalOptions& options,
                                  std::uint64_t term) {
  const JournalPosition after = recovered.position;
  auto writer = LOCKSTEP_TRY(JournalWriter::open(disk, std::move(recovered), options, schema));
  if (!writer->hard_state().is_member()) writer->set_commit_index(after.index);
  const RecordBatch batch(after, record, payload, now_ns, writer->schema_id());
  LOCKSTEP_TRY(poll_until(*writer, [&] { return writer->can_append(); }));
  writer->append(batch.view(), term);
  LOCKSTEP_TRY(poll_until(*writer, [&] { return writer->durable_index() == batch.header.index; }));
  LOCKSTEP_TRY(writer->close());
  return batch.header;
}

JournalOptions small_segment_for(std::span<const std::byte> schema) {
  const std::uint32_t block_bytes = block_total_bytes(schema.size());
  return {.segment_bytes = min_segment_bytes + 3ULL * block_bytes,
          .max_batch_bytes = block_bytes,
          .max_record_bytes = block_bytes,
          .preallocated_segments = 1};
}

JournalPosition position_after_record(const JournalPosition& after, RecordHeader record,
                                      std::span<const std::byte> payload, std::int64_t now_ns,
                                      std::span<const std::byte> schema) {
  return position_after(RecordBatch(after, record, payload, now_ns, schema_id_of(schema)).header);
}

}  // namespace lockstep
