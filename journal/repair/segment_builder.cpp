// SPDX-License-Identifier: Apache-2.0
#include "journal/repair/segment_builder.hpp"

#include <cstring>

namespace lockstep {

Result<void> SegmentBuilder::start() {
  static_cast<void>(disk_.remove(path_));  // An interrupted attempt may have left this file.
  file_ = LOCKSTEP_TRY(OwnedFile::open(disk_, path_, OpenMode::create_direct));
  AlignedBuffer sector(sizeof header_);
  std::memcpy(sector.data(), &header_, sizeof header_);
  last_checksum_ = header_.checksum;
  offset_ = sizeof header_;
  return disk_.write(file_.id(), 0, sector.span());
}

Result<void> SegmentBuilder::add(BlockHeader header, std::span<const std::byte> payload) {
  LOCKSTEP_TRY(add_group());
  return add_block(header, payload);
}

bool SegmentBuilder::has_room_for(const BatchView& batch, std::uint64_t term, std::uint64_t reserved_bytes) const {
  std::uint64_t bytes =
      block_total_bytes(group_.is_small(batch) ? GroupBuilder::bytes_of(batch) : batch.payload.size());
  if (!group_.empty() && group_.can_add(batch, term))
    bytes = block_total_bytes(group_.bytes() + GroupBuilder::bytes_of(batch)) - block_total_bytes(group_.bytes());
  return bytes + reserved_bytes <= remaining_bytes();
}

Result<void> SegmentBuilder::add(const BatchView& batch, std::uint64_t term, std::uint64_t commit_index) {
  if (!group_.can_add(batch, term)) LOCKSTEP_TRY(add_group());
  if (group_.is_small(batch)) {
    group_.add(batch, term);
    group_commit_index_ = std::max(group_commit_index_, commit_index);
    return {};
  }
  BlockHeader header = batch_block(*batch.header);
  header.term = term;
  header.commit_index = commit_index;
  return add_block(header, batch.payload);
}

Result<void> SegmentBuilder::add_group() {
  if (group_.empty()) return {};
  BlockHeader header = group_.header();
  header.commit_index = std::exchange(group_commit_index_, 0);
  LOCKSTEP_TRY(add_block(header, group_.payload()));
  group_.clear();
  return {};
}

Result<void> SegmentBuilder::add_block(BlockHeader header, std::span<const std::byte> payload) {
  header.cluster_id = header_.cluster_id;
  header.segment_id = header_.segment_id;
  header.nonce = header_.nonce;
  header.file_offset = offset_;
  header.block_no = ++blocks_;
  header.durable_block = blocks_ - 1;
  header.prev_block = last_checksum_;
  const std::size_t header_bytes = block_header_bytes(payload.size());
  const std::size_t work_bytes = header_bytes + round_up_to_block(payload.size());
  if (buffered_bytes_ + work_bytes > buffer_.size()) LOCKSTEP_TRY(flush());
  if (work_bytes > buffer_.size()) buffer_ = AlignedBuffer(work_bytes);
  const auto block = buffer_.span().subspan(buffered_bytes_, work_bytes);
  const auto area = block.subspan(header_bytes);
  if (!payload.empty()) std::memcpy(area.data(), payload.data(), payload.size());
  pad_for_journal(area, payload.size());
  build_block(header, area.first(payload.size()), block);
  std::memcpy(&last_checksum_, block.data(), sizeof last_checksum_);
  if (holds_batches(header.type)) {
    seal_.add_batches(header, offset_);
    position_ = position_after(batch_header_of(header));
  }
  if (header.type == BlockType::truncate) {
    position_ = parse_truncate(payload).value_or(position_);
    seal_.rewind_to(position_);
  }
  offset_ += block_total_bytes(payload.size());
  buffered_bytes_ += block_total_bytes(payload.size());
  return {};
}

Result<void> SegmentBuilder::flush() {
  const std::size_t bytes = std::exchange(buffered_bytes_, 0);
  return bytes == 0 ? Result<void>{} : disk_.write(file_.id(), offset_ - bytes, buffer_.span().first(bytes));
}

Result<void> SegmentBuilder::finish() {
  LOCKSTEP_TRY(add_group());
  LOCKSTEP_TRY(add_block(control_header(BlockType::seal, header_, position_), seal_.payload()));
  LOCKSTEP_TRY(flush());
  return disk_.sync(file_.id());
}

}  // namespace lockstep
