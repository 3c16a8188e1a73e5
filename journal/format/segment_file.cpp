// SPDX-License-Identifier: Apache-2.0
#include "journal/format/segment_file.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstring>

#include "journal/disk/file_contents.hpp"
#include "journal/format/directory.hpp"

namespace lockstep {

Result<FileId> make_segment(Disk& disk, const std::string& directory, SegmentHeader& header,
                            std::uint64_t reserved_bytes, OpenMode mode) {
  finish_segment_header(header);
  const std::string path = directory + "/" + segment_name(header.segment_id);
  if (reserved_bytes != 0 && disk.available_bytes(directory) < header.segment_bytes + reserved_bytes)
    return fail(
        ErrorCode::full,
        fmt::format("cannot create {}: not enough disk space for this {} MiB segment plus the {} MiB reserved for "
                    "the next snapshot; free disk space",
                    path, header.segment_bytes >> 20U, reserved_bytes >> 20U));
  const std::string temporary = path + ".tmp";
  auto file = disk.open(temporary, mode);
  if (!file) return file;
  AlignedBuffer sector(sizeof header);
  std::memcpy(sector.data(), &header, sizeof header);
  Result<void> result = disk.lock(*file);
  if (result) result = disk.allocate(*file, header.segment_bytes);
  if (result) result = disk.write(*file, 0, sector.span());
  if (result) result = disk.sync(*file);
  if (result) result = disk.rename(temporary, path);
  if (result) result = disk.sync_directory(directory);
  if (result) return file;
  disk.close(*file);
  static_cast<void>(disk.remove(temporary));
  return std::unexpected(result.error());
}

Result<void> keep_bad_copy(Disk& disk, const std::string& directory, std::uint64_t segment_id) {
  const std::string name = segment_name(segment_id);
  const std::string path = directory + "/" + name;
  const auto names = LOCKSTEP_TRY(disk.list(directory));
  std::string kept = name + ".bad";
  for (int copies = 1; std::ranges::contains(names, kept); kept = fmt::format("{}.{}.bad", name, ++copies)) {
    if (LOCKSTEP_TRY(same_content(disk, path, directory + "/" + kept))) return disk.sync_directory(directory);
  }
  // Use a temporary name so that a crash cannot leave a partial copy under the final name.
  const std::string temporary = name + ".bad.tmp";
  LOCKSTEP_TRY(copy_corrupt_file(disk, path, directory, temporary));
  LOCKSTEP_TRY(disk.rename(directory + "/" + temporary, directory + "/" + kept));
  return disk.sync_directory(directory);
}

void SealBuilder::start(const SegmentHeader& segment, const JournalPosition& before) {
  summary_ = {};
  summary_.first_index = before.index + 1;
  summary_.last_index = before.index;
  summary_.last_seq = before.seq;
  summary_.last_time_ns = before.time_ns;
  summary_.last_chain = before.chain;
  stride_ = segment.segment_bytes / max_seal_entries;
  next_entry_at_ = 0;
}

void SealBuilder::add_batches(const BlockHeader& block, std::uint64_t offset) {
  summary_.batches += batch_count(block);
  summary_.last_index = block.index;
  summary_.last_seq = block.first_seq + block.record_count - 1;
  summary_.last_time_ns = block.last_time_ns;
  summary_.last_chain = block.chain;
  if (offset >= next_entry_at_ && summary_.entry_count < max_seal_entries) {
    entries_[summary_.entry_count++] = {position_before(block).index + 1,
                                        static_cast<std::uint32_t>(offset / disk_block_bytes), 0};
    next_entry_at_ = (offset / stride_ + 1) * stride_;
  }
  entries_[summary_.entry_count - 1].count += batch_count(block);
}

void SealBuilder::rewind_to(const JournalPosition& position) {
  summary_.last_index = position.index;
  summary_.last_seq = position.seq;
  summary_.last_time_ns = position.time_ns;
  summary_.last_chain = position.chain;
}

std::span<const std::byte> SealBuilder::payload() {
  std::memcpy(bytes_, &summary_, sizeof summary_);
  const std::size_t entry_bytes = summary_.entry_count * sizeof(SealEntry);
  std::memcpy(bytes_ + sizeof summary_, entries_, entry_bytes);
  return {bytes_, sizeof summary_ + entry_bytes};
}

void GroupBuilder::add(const BatchView& batch, std::uint64_t term) {
  const BatchHeader& next = *batch.header;
  if (empty()) {
    header_ = batch_block(next);
    header_.type = BlockType::group;
    header_.term = term;
    header_.record_count = 0;
  }
  header_.group_size += 1;
  header_.index = next.index;
  header_.record_count += next.record_count;
  header_.last_time_ns = next.last_time_ns;
  header_.chain = next.chain;
  if (next.schema_id != 0) header_.schema_id = next.schema_id;
  const GroupItem item{next.payload_bytes, next.record_count, next.first_time_ns, next.last_time_ns, next.schema_id};
  std::memcpy(buffer_.data() + bytes_, &item, sizeof item);
  std::ranges::copy(batch.payload, buffer_.data() + bytes_ + sizeof item);
  bytes_ += bytes_of(batch);
}

std::span<const std::byte> GroupBuilder::payload() {
  if (bytes_ > inline_payload_bytes) pad_for_journal(buffer_.span(), bytes_);
  return buffer_.span().first(bytes_);
}

BlockHeader control_header(BlockType type, const SegmentHeader& segment, const JournalPosition& position) {
  BlockHeader header;
  header.type = type;
  header.cluster_id = segment.cluster_id;
  header.segment_id = segment.segment_id;
  header.nonce = segment.nonce;
  header.index = position.index;
  header.first_seq = position.seq + 1;
  header.first_time_ns = position.time_ns;
  header.last_time_ns = position.time_ns;
  header.prev_chain = position.chain;
  header.chain = position.chain;
  return header;
}

}  // namespace lockstep
