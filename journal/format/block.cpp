// SPDX-License-Identifier: Apache-2.0
#include "journal/format/block.hpp"

#include <algorithm>
#include <cstring>

#include "lockstep/detail/assert.hpp"

namespace lockstep {
namespace {

constexpr std::size_t checksum_bytes = sizeof(Digest);
constexpr std::size_t device_piece_bytes = 512;

Digest segment_checksum(const SegmentHeader& header) {
  return xxh3_128(std::as_bytes(std::span(&header, 1)).subspan(checksum_bytes));
}

/// Returns true if the sector has an aligned run of 512 zero bytes, which indicates a torn write.
bool has_zero_piece(std::span<const std::byte> sector) {
  for (std::size_t at = 0; at + device_piece_bytes <= sector.size(); at += device_piece_bytes)
    if (all_zero(sector.subspan(at, device_piece_bytes))) return true;
  return false;
}

bool all_equal(std::span<const std::byte> bytes, std::byte value) {
  if (bytes.empty()) return true;
  return bytes[0] == value && std::memcmp(bytes.data(), bytes.data() + 1, bytes.size() - 1) == 0;
}

bool is_padding(std::span<const std::byte> bytes) {
  return all_equal(bytes, journal_padding);
}

bool known_type(BlockType type) {
  const auto value = static_cast<std::uint8_t>(type);
  return (value >= static_cast<std::uint8_t>(BlockType::batch) &&
          value <= static_cast<std::uint8_t>(BlockType::group)) ||
         (value & ignorable_block_bit) != 0;
}

bool plausible_header_bytes(std::uint32_t bytes, const SegmentHeader& segment) {
  return bytes >= disk_block_bytes && bytes % disk_block_bytes == 0 &&
         bytes <= block_header_bytes(segment.max_batch_bytes);
}

BlockExamination reject(BlockVerdict verdict, std::uint64_t bad_offset, std::string_view cause) {
  BlockExamination result;
  result.verdict = verdict;
  result.bad_offset = bad_offset;
  result.cause = cause;
  return result;
}

BlockExamination need_bytes(std::size_t bytes) {
  BlockExamination result;
  result.verdict = BlockVerdict::incomplete;
  result.wanted_bytes = bytes;
  return result;
}

BlockExamination reject_header_bytes(std::span<const std::byte> header, std::uint64_t offset) {
  for (std::size_t at = 0; at < header.size(); at += disk_block_bytes)
    if (has_zero_piece(header.subspan(at, disk_block_bytes)))
      return reject(BlockVerdict::old_content, offset + at, "part of the block header was never written");
  return reject(BlockVerdict::garbage, offset, "block header checksum mismatch");
}

/// Validates the lengths in a header, so that a writer bug or a forged checksum cannot cause a buffer overrun.
bool lengths_fit(const BlockHeader& header, std::uint64_t offset, const SegmentHeader& segment) {
  const bool is_inline = (header.flags & block_flag_inline) != 0;
  if (header.payload_bytes > batch_bytes_limit || offset + header.total_bytes > segment.segment_bytes) return false;
  return is_inline == (header.payload_bytes <= inline_payload_bytes) &&
         header.header_bytes == block_header_bytes(header.payload_bytes) &&
         header.total_bytes == block_total_bytes(header.payload_bytes);
}

/// Validates only the block header. A `valid` verdict means that the lengths in the header can be trusted.
BlockExamination examine_header(std::span<const std::byte> image, std::uint64_t offset, const SegmentHeader& segment) {
  if (image.size() < disk_block_bytes) return need_bytes(disk_block_bytes);
  const auto* header = reinterpret_cast<const BlockHeader*>(image.data());
  if (header->magic != block_magic || !plausible_header_bytes(header->header_bytes, segment))
    return reject_header_bytes(image.first(disk_block_bytes), offset);
  if (image.size() < header->header_bytes) return need_bytes(header->header_bytes);
  const auto bytes = image.first(header->header_bytes);
  if (header->checksum != xxh3_128(bytes.subspan(checksum_bytes))) return reject_header_bytes(bytes, offset);
  if (header->version != journal_version || header->hash_algorithm != hash_xxh3 || !known_type(header->type) ||
      (header->flags & ~block_flag_inline) != 0 || (header->group_size != 0) != (header->type == BlockType::group) ||
      !all_zero(std::as_bytes(std::span(header->zero))))
    return reject(BlockVerdict::newer, offset, "unsupported block version, type or flag");
  if (header->nonce != segment.nonce || header->segment_id != segment.segment_id)
    return reject(BlockVerdict::old_content, offset, "the block belongs to another segment");
  if (header->file_offset != offset || header->cluster_id != segment.cluster_id)
    return reject(BlockVerdict::garbage, offset, "the block belongs to another offset or cluster");
  if (!lengths_fit(*header, offset, segment))
    return reject(BlockVerdict::garbage, offset, "inconsistent block lengths");
  BlockExamination result;
  result.verdict = BlockVerdict::valid;
  result.header = header;
  return result;
}

/// Finds the first bad sector of an invalid payload and classifies the block as torn or corrupt.
BlockExamination reject_payload(const BlockExamination& intact, std::span<const std::byte> block,
                                std::uint64_t offset) {
  const BlockHeader& header = *intact.header;
  const auto sectors = block.subspan(header.header_bytes);
  BlockExamination result = reject(BlockVerdict::garbage, offset, "payload digest or padding mismatch");
  bool found = false;
  bool all_old = true;
  for (std::size_t i = 0; i < sectors.size() / disk_block_bytes; ++i) {
    const auto sector = sectors.subspan(i * disk_block_bytes, disk_block_bytes);
    std::uint32_t expected = 0;
    std::memcpy(&expected, block.data() + sizeof(BlockHeader) + i * sizeof expected, sizeof expected);
    const std::size_t used = std::min<std::size_t>(disk_block_bytes, header.payload_bytes - i * disk_block_bytes);
    std::uint32_t actual = 0;
    static_cast<void>(hash_payload(sector.first(used), {&actual, 1}));
    if (actual == expected && is_padding(sector.subspan(used))) continue;
    if (!found) result.bad_offset = offset + header.header_bytes + i * disk_block_bytes;
    found = true;
    all_old = all_old && has_zero_piece(sector);
  }
  if (found && all_old) {
    result.verdict = BlockVerdict::old_content;
    result.cause = "part of the payload was never written";
  }
  result.header = &header;
  return result;
}

/// Returns true if the batches of a GROUP block fill its payload, and lead to the position in its header.
bool is_consistent_group(const BlockHeader& block, std::span<const std::byte> payload) {
  JournalPosition position = position_before(block);
  std::size_t bytes = 0;
  for (BatchCursor batches(block, payload); const auto batch = batches.next();) {
    const BatchHeader& header = *batch->header;
    if (header.first_time_ns < position.time_ns || header.last_time_ns < header.first_time_ns) return false;
    position = position_after(header);
    bytes += sizeof(GroupItem) + header.payload_bytes;
  }
  return bytes == payload.size() && position == position_after(batch_header_of(block));
}

/// Above 2 KiB, glibc's memset() would use a string instruction, which is slow to start.
void fill_with_padding(std::span<std::byte> bytes) {
  constexpr std::size_t piece_bytes = 2048;
  for (std::size_t at = 0; at < bytes.size(); at += piece_bytes)
    std::memset(&bytes[at], std::to_integer<int>(journal_padding), std::min(piece_bytes, bytes.size() - at));
}

}  // namespace

bool all_zero(std::span<const std::byte> bytes) {
  return all_equal(bytes, std::byte{0});
}

void finish_segment_header(SegmentHeader& header) {
  header.checksum = segment_checksum(header);
}

std::optional<SegmentHeaderDefect> segment_header_defect(const SegmentHeader& header) {
  if (header.magic != segment_magic) return SegmentHeaderDefect{false, "the file is not a lockstep segment"};
  if (header.endian == std::byteswap(endian_marker))
    return SegmentHeaderDefect{true, "the segment was written on a machine with a different byte order"};
  if (header.checksum != segment_checksum(header))
    return SegmentHeaderDefect{false, "segment header checksum mismatch"};
  if (header.version != journal_version || header.flags != 0 || header.block_bytes != disk_block_bytes ||
      !all_zero(std::as_bytes(std::span(header.zero))))
    return SegmentHeaderDefect{true, header.version < journal_version
                                         ? "the segment was written by an older version of lockstep"
                                         : "the segment was written by a newer version of lockstep"};
  if (header.endian != endian_marker || header.segment_bytes < min_segment_bytes ||
      header.segment_bytes > max_segment_bytes || header.segment_bytes % disk_block_bytes != 0 ||
      header.max_inflight > max_inflight_limit || header.max_batch_bytes > batch_bytes_limit)
    return SegmentHeaderDefect{false, "the segment header has invalid limits"};
  return std::nullopt;
}

void pad_for_journal(std::span<std::byte> buffer, std::size_t payload_bytes) {
  const std::size_t end = round_up_to_block(payload_bytes);
  LOCKSTEP_ASSERT(end <= buffer.size(), "batch buffer must extend to the next multiple of 4096");
  fill_with_padding(buffer.subspan(payload_bytes, end - payload_bytes));
}

bool is_padded_for_journal(std::span<const std::byte> payload) {
  return is_padding({payload.data() + payload.size(), round_up_to_block(payload.size()) - payload.size()});
}

Digest build_block(BlockHeader header, std::span<const std::byte> payload, std::span<std::byte> block,
                   std::span<const std::uint32_t> sector_hashes) {
  header.payload_bytes = static_cast<std::uint32_t>(payload.size());
  header.header_bytes = block_header_bytes(payload.size());
  header.total_bytes = block_total_bytes(payload.size());
  const bool is_inline = payload.size() <= inline_payload_bytes;
  header.flags = is_inline ? block_flag_inline : 0;
  LOCKSTEP_ASSERT(block.size() >= header.header_bytes, "buffer must be large enough for the block header");
  block = block.first(header.header_bytes);

  std::size_t used = sizeof(BlockHeader);
  if (is_inline) {
    if (!payload.empty()) std::memcpy(block.data() + used, payload.data(), payload.size());
    used += payload.size();
  }
  const std::span table(reinterpret_cast<std::uint32_t*>(block.data() + sizeof header),
                        is_inline ? 0 : sector_count(payload.size()));
  if (sector_hashes.empty())
    header.payload_digest = hash_payload(payload, table);
  else
    std::ranges::copy(sector_hashes.first(table.size()), table.begin());
  used += table.size_bytes();
  fill_with_padding(block.subspan(used));
  std::memcpy(block.data(), &header, sizeof header);
  header.checksum = xxh3_128(block.subspan(checksum_bytes));
  std::memcpy(block.data(), &header.checksum, sizeof header.checksum);
  return header.payload_digest;
}

BatchHeader batch_header_of(const BlockHeader& block) {
  BatchHeader batch;
  batch.index = block.index;
  batch.first_seq = block.first_seq;
  batch.first_time_ns = block.first_time_ns;
  batch.last_time_ns = block.last_time_ns;
  batch.record_count = block.record_count;
  batch.payload_bytes = block.payload_bytes;
  batch.schema_id = block.schema_id;
  batch.payload_digest = block.payload_digest;
  batch.prev_chain = block.prev_chain;
  batch.chain = block.chain;
  return batch;
}

BlockHeader batch_block(const BatchHeader& batch) {
  BlockHeader block;
  block.index = batch.index;
  block.first_seq = batch.first_seq;
  block.record_count = batch.record_count;
  block.first_time_ns = batch.first_time_ns;
  block.last_time_ns = batch.last_time_ns;
  block.schema_id = batch.schema_id;
  block.payload_bytes = batch.payload_bytes;
  block.payload_digest = batch.payload_digest;
  block.prev_chain = batch.prev_chain;
  block.chain = batch.chain;
  return block;
}

JournalPosition position_before(const BlockHeader& block) {
  return {block.index - batch_count(block), block.first_seq - 1, block.first_time_ns, block.prev_chain};
}

BatchCursor::BatchCursor(const BlockHeader& block, std::span<const std::byte> payload)
    : batch_(block.type == BlockType::group ? batch_at(position_before(block)) : batch_header_of(block)),
      rest_(payload),
      remaining_(batch_count(block)),
      is_group_(block.type == BlockType::group) {}

std::optional<BatchView> BatchCursor::next() {
  if (remaining_ == 0) return std::nullopt;
  --remaining_;
  if (!is_group_) return BatchView{&batch_, rest_};
  GroupItem item;
  if (rest_.size() < sizeof item) return std::nullopt;
  std::memcpy(&item, rest_.data(), sizeof item);
  if (item.payload_bytes > rest_.size() - sizeof item || item.payload_bytes % record_alignment != 0)
    return std::nullopt;
  const auto payload = rest_.subspan(sizeof item, item.payload_bytes);
  rest_ = rest_.subspan(sizeof item + item.payload_bytes);
  batch_.index += 1;
  batch_.first_seq += batch_.record_count;
  batch_.first_time_ns = item.first_time_ns;
  batch_.last_time_ns = item.last_time_ns;
  batch_.record_count = item.record_count;
  batch_.payload_bytes = item.payload_bytes;
  batch_.schema_id = item.schema_id;
  batch_.payload_digest = hash_payload(payload);
  batch_.prev_chain = batch_.chain;
  batch_.chain = batch_chain(batch_);
  return BatchView{&batch_, payload};
}

BlockExamination examine_block(std::span<const std::byte> image, std::uint64_t offset, const SegmentHeader& segment) {
  BlockExamination result = examine_header(image, offset, segment);
  if (result.verdict != BlockVerdict::valid) return result;
  const BlockHeader& header = *result.header;
  if (image.size() < header.total_bytes) {
    BlockExamination asked = need_bytes(header.total_bytes);
    asked.header = &header;
    return asked;
  }
  const bool is_inline = (header.flags & block_flag_inline) != 0;
  const auto block = image.first(header.total_bytes);
  const auto area = block.subspan(is_inline ? sizeof(BlockHeader) : header.header_bytes);
  const auto payload = area.first(header.payload_bytes);
  const auto table_end =
      is_inline ? header.header_bytes : sizeof(BlockHeader) + area.size() / disk_block_bytes * sizeof(std::uint32_t);
  if (header.payload_digest != hash_payload(payload) || !is_padding(area.subspan(header.payload_bytes)) ||
      !is_padding(block.subspan(table_end, header.header_bytes - table_end)))
    return reject_payload(result, block, offset);
  if (header.type == BlockType::group && !is_consistent_group(header, payload)) {
    result = reject(BlockVerdict::garbage, offset, "the batches do not match the header of their GROUP block");
    result.header = &header;
    return result;
  }
  result.payload = payload;
  return result;
}

const BlockHeader* find_block_header(std::span<const std::byte> image, std::uint64_t offset,
                                     const SegmentHeader& segment) {
  return examine_header(image, offset, segment).header;
}

std::optional<std::string_view> continuity_defect(const JournalPosition& position, const BlockHeader& block) {
  if (block.index != position.index + batch_count(block)) return "batch indexes have a gap";
  if (block.first_seq != position.seq + 1) return "sequence numbers have a gap";
  if (block.first_time_ns < position.time_ns || block.last_time_ns < block.first_time_ns) return "timestamps decrease";
  if (block.prev_chain != position.chain) return "chain hash does not continue from the previous batch";
  if (block.type == BlockType::group) return std::nullopt;  // examine_block() has followed its chain.
  if (block.chain != (block.type == BlockType::batch ? batch_chain(batch_header_of(block)) : position.chain))
    return "chain hash does not match the block header";
  return std::nullopt;
}

std::optional<SealView> parse_seal(std::span<const std::byte> payload) {
  if (payload.size() < sizeof(SealSummary)) return std::nullopt;
  const auto* summary = reinterpret_cast<const SealSummary*>(payload.data());
  const auto entries = payload.subspan(sizeof(SealSummary));
  if (summary->entry_count > max_seal_entries || entries.size() != summary->entry_count * sizeof(SealEntry))
    return std::nullopt;
  return SealView{summary, {reinterpret_cast<const SealEntry*>(entries.data()), summary->entry_count}};
}

std::optional<JournalPosition> parse_truncate(std::span<const std::byte> payload) {
  if (payload.size() != sizeof(TruncateTarget)) return std::nullopt;
  const auto* target = reinterpret_cast<const TruncateTarget*>(payload.data());
  return JournalPosition{target->last_index, target->last_seq, target->last_time_ns, target->last_chain};
}

TruncateTarget truncate_target(const JournalPosition& position) {
  return {position.index, position.seq, position.time_ns, 0, position.chain};
}

JournalPosition position_following(const JournalPosition& position, const BlockExamination& block) {
  if (holds_batches(block.header->type)) return position_after(batch_header_of(*block.header));
  if (block.header->type == BlockType::truncate) return parse_truncate(block.payload).value_or(position);
  return position;
}

}  // namespace lockstep
