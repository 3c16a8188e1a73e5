// SPDX-License-Identifier: Apache-2.0
#include "journal/format/batch.hpp"

#define XXH_INLINE_ALL
#define XXH_FORCE_MEMORY_ACCESS 0  // Read with memcpy(). The default of g++ can break strict aliasing.
#include <xxhash.h>

#include <algorithm>

namespace lockstep {
namespace {

struct ChainInput {
  Digest prev_chain;
  std::uint64_t first_seq;
  std::int64_t first_time_ns;
  std::int64_t last_time_ns;
  std::uint64_t schema_id;
  std::uint32_t record_count;
  std::uint32_t payload_bytes;
  Digest payload_digest;
};
static_assert(sizeof(ChainInput) == 72);

/// Equals xxh3_128(object_bytes(value)), but is compiled for the one size.
[[gnu::flatten]] Digest hash_object(const auto& value) {
  const XXH128_hash_t hash = XXH3_128bits(&value, sizeof value);
  return {hash.low64, hash.high64};
}

/// Equals xxh3_128(bytes), and is faster for a single small record.
Digest hash_sector(std::span<const std::byte> bytes) {
  if (bytes.size() <= 64 || bytes.size() > 128) return xxh3_128(bytes);
  const XXH128_hash_t hash = XXH3_128bits(bytes.data(), bytes.size());
  return {hash.low64, hash.high64};
}

/// Returns `digest` extended by the sector with this number.
Digest add_sector(const Digest& digest, std::span<const std::byte> sector, std::size_t number,
                  std::span<std::uint32_t> sector_hashes) {
  const Digest pair[] = {digest, hash_sector(sector)};
  if (!sector_hashes.empty()) sector_hashes[number] = static_cast<std::uint32_t>(pair[1].low);
  return hash_object(pair);
}

[[gnu::noinline, gnu::flatten]] Digest hash_sectors(std::span<const std::byte> payload,
                                                    std::span<std::uint32_t> sector_hashes) {
  Digest digest;
  for (std::size_t i = 0; i < sector_count(payload.size()); ++i) {
    const auto rest = payload.subspan(i * 4096);
    digest = add_sector(digest, rest.first(std::min<std::size_t>(rest.size(), 4096)), i, sector_hashes);
  }
  return digest;
}

}  // namespace

[[gnu::flatten]] Digest hash_payload(std::span<const std::byte> payload, std::span<std::uint32_t> sector_hashes) {
  if (sector_count(payload.size()) == 1) return add_sector({}, payload, 0, sector_hashes);
  return hash_sectors(payload, sector_hashes);
}

Digest batch_chain(const BatchHeader& header) {
  const ChainInput input{header.prev_chain, header.first_seq,    header.first_time_ns, header.last_time_ns,
                         header.schema_id,  header.record_count, header.payload_bytes, header.payload_digest};
  return hash_object(input);
}

JournalPosition position_after(const BatchHeader& batch) {
  return {batch.index, batch.first_seq + batch.record_count - 1, batch.last_time_ns, batch.chain};
}

BatchHeader seal_batch(const JournalPosition& after, const BatchContent& content) {
  const bool is_single = content.record_count == 1 && content.payload.size() >= sizeof(RecordHeader);
  const bool runs_nothing = is_single && is_quiet(reinterpret_cast<const RecordHeader*>(content.payload.data())->kind);
  BatchHeader header{.index = after.index + 1,
                     .first_seq = after.seq + 1,
                     .first_time_ns = content.first_time_ns,
                     .last_time_ns = content.last_time_ns,
                     .record_count = content.record_count,
                     .payload_bytes = static_cast<std::uint32_t>(content.payload.size()),
                     .schema_id = runs_nothing ? 0 : content.schema_id,
                     .payload_digest = hash_payload(content.payload, content.sector_hashes),
                     .prev_chain = after.chain,
                     .chain = {}};
  header.chain = batch_chain(header);
  return header;
}

BatchHeader batch_at(const JournalPosition& position) {
  BatchHeader header;
  header.index = position.index;
  header.first_seq = position.seq + 1;
  header.first_time_ns = header.last_time_ns = position.time_ns;
  header.chain = position.chain;
  return header;
}

std::optional<const char*> batch_defect(const BatchView& batch) {
  const BatchHeader& header = *batch.header;
  if (header.payload_bytes != batch.payload.size()) return "payload length differs from the batch header";
  if (header.payload_digest != hash_payload(batch.payload)) return "payload digest mismatch";
  if (header.chain != batch_chain(header)) return "chain hash does not match the batch header";
  if (header.last_time_ns < header.first_time_ns) return "last timestamp precedes first timestamp";
  RecordCursor cursor(batch.payload);
  std::uint32_t count = 0;
  std::int64_t time_ns = header.first_time_ns;
  while (const auto record = cursor.next()) {
    if (record->header->seq != header.first_seq + count) return "sequence numbers have a gap";
    if (record->header->timestamp_ns < time_ns || record->header->timestamp_ns > header.last_time_ns)
      return "record timestamp decreases or is outside the batch's time range";
    if ((record->header->flags & ~record_flag_prefix) != 0)
      return "record has a flag that requires a newer version of lockstep";
    time_ns = record->header->timestamp_ns;
    ++count;
  }
  if (cursor.corrupt()) return "record extends past the end of the payload";
  if (count != header.record_count) return "record count differs from the batch header";
  return std::nullopt;
}

OperatorName operator_of(const RecordView& record) {
  using enum RecordKind;
  constexpr RecordKind with_name[] = {membership,    freeze, activate, abandon, resolve, unban,
                                      history_break, block,  unblock,  compact, dismiss};
  if (std::ranges::contains(with_name, record.header->kind)) return OperatorName::from_prefix(record.prefix());
  return skipped_by(record).value_or(Skip()).ordered_by;
}

std::optional<HistoryBreak> break_in(const RecordView& record) {
  if (const auto skip = skipped_by(record); skip && skip->history_break.exists()) return skip->history_break;
  return record.header->kind == RecordKind::history_break ? HistoryBreak::decode(record.payload) : std::nullopt;
}

std::optional<Skip> skipped_by(const RecordView& record) {
  return record.header->kind == RecordKind::skip ? Skip::decode(record.payload) : std::nullopt;
}

std::optional<Skip> skipped_by(const BatchView& batch) {
  const auto record = batch.header->record_count == 1 ? RecordCursor(batch.payload).next() : std::nullopt;
  return record ? skipped_by(*record) : std::nullopt;
}

}  // namespace lockstep
