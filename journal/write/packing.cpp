// SPDX-License-Identifier: Apache-2.0
#include "journal/write/packing.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstring>
#include <utility>
#include <vector>

#include "base/log.hpp"
#include "journal/format/directory.hpp"
#include "journal/read/block_stream.hpp"

namespace lockstep {
namespace {

constexpr std::size_t packing_buffer_bytes = 256 << 10;

/// Returns the size of a sector without the padding at its end, as a multiple of 16.
std::size_t unpadded_bytes(std::span<const std::byte> sector) {
  static const std::vector<std::byte> padding(256, journal_padding);
  std::size_t end = sector.size();
  for (const std::size_t step : {256U, 16U})
    while (end >= step && std::memcmp(sector.data() + end - step, padding.data(), step) == 0) end -= step;
  return end;
}

/// Writes a packed copy of a segment: takes the segment's sectors in order and stores them without their padding.
class PageWriter {
 public:
  PageWriter(Disk& disk, FileId file, std::uint64_t image_bytes) : disk_(disk), file_(file) {
    header_.image_offset = sizeof(SegmentHeader);
    header_.image_bytes = static_cast<std::uint32_t>(image_bytes);
  }

  void add_segment_header(std::span<const std::byte> sector) {
    std::memcpy(&header_.nonce, sector.data() + offsetof(SegmentHeader, nonce), sizeof header_.nonce);
    std::ranges::copy(sector, buffer_.data());
    buffered_ = sector.size();
  }

  Result<void> add_sector(std::span<const std::byte> sector) {
    auto rest = sector.first(unpadded_bytes(sector));
    const std::size_t padding_bytes = sector.size() - rest.size();
    do {
      if (bytes_with_next_run() >= disk_block_bytes) LOCKSTEP_TRY(end_page());
      const auto taken = rest.first(std::min(rest.size(), disk_block_bytes - bytes_with_next_run()));
      rest = rest.subspan(taken.size());
      data_.append_range(taken);
      runs_.push_back({static_cast<std::uint16_t>(taken.size()), 0});
    } while (!rest.empty());
    runs_.back().padding_bytes = static_cast<std::uint16_t>(padding_bytes);
    return {};
  }

  Result<void> finish() {
    LOCKSTEP_TRY(end_page());
    LOCKSTEP_TRY(flush());
    return disk_.sync(file_);
  }

 private:
  [[nodiscard]] std::size_t bytes_with_next_run() const { return packed_data_offset(runs_.size() + 1) + data_.size(); }

  Result<void> end_page() {
    if (buffered_ == buffer_.size()) LOCKSTEP_TRY(flush());
    const auto page = buffer_.span().subspan(buffered_, disk_block_bytes);
    header_.run_count = static_cast<std::uint16_t>(runs_.size());
    header_.file_offset = static_cast<std::uint32_t>(written_ + buffered_);
    std::memset(page.data(), 0, page.size());
    std::memcpy(page.data(), &header_, sizeof header_);
    std::ranges::copy(std::as_bytes(std::span(runs_)), page.data() + sizeof header_);
    std::ranges::copy(data_, page.data() + packed_data_offset(runs_.size()));
    const std::uint64_t checksum = packed_page_checksum(page, runs_.size());
    std::memcpy(page.data(), &checksum, sizeof checksum);
    buffered_ += page.size();
    for (const PackedRun& run : runs_) header_.image_offset += std::uint32_t{run.data_bytes} + run.padding_bytes;
    runs_.clear();
    data_.clear();
    return {};
  }

  Result<void> flush() {
    LOCKSTEP_TRY(disk_.write(file_, written_, buffer_.span().first(buffered_)));
    written_ += std::exchange(buffered_, 0);
    return {};
  }

  Disk& disk_;
  FileId file_;
  PackedPageHeader header_;
  std::vector<PackedRun> runs_;
  std::vector<std::byte> data_;
  AlignedBuffer buffer_{packing_buffer_bytes};
  std::size_t buffered_ = 0;
  std::uint64_t written_ = 0;
};

Result<void> write_packed_copy(Disk& disk, FileId source, std::uint64_t used_bytes, const std::string& path) {
  const auto file = LOCKSTEP_TRY(OwnedFile::open(disk, path, OpenMode::create_direct));
  PageWriter pages(disk, file.id(), used_bytes);
  AlignedBuffer buffer(packing_buffer_bytes);
  for (std::uint64_t offset = 0; offset < used_bytes; offset += buffer.size()) {
    const auto piece = buffer.span().first(std::min<std::uint64_t>(buffer.size(), used_bytes - offset));
    const std::size_t got = LOCKSTEP_TRY(disk.read(source, offset, piece));
    for (std::size_t at = 0; at + disk_block_bytes <= got; at += disk_block_bytes) {
      const auto sector = piece.subspan(at, disk_block_bytes);
      if (offset + at == 0)
        pages.add_segment_header(sector);
      else
        LOCKSTEP_TRY(pages.add_sector(sector));
    }
  }
  return pages.finish();
}

/// Reads the packed copy back from the disk, bypassing the page cache. Checks that it holds an unbroken sequence of
/// valid blocks from the segment header to the final (SEAL) block.
Result<void> verify_packed_copy(Disk& disk, const std::string& path) {
  BlockStream copy(disk);
  LOCKSTEP_TRY(copy.open(path, OpenMode::read_direct));
  while (!copy.header_defect()) {
    const BlockExamination block = copy.examine();
    if (block.verdict != BlockVerdict::valid) break;
    if (block.header->type == BlockType::seal) return {};
    copy.accept(block);
  }
  return fail(ErrorCode::corrupt,
              fmt::format("the packed copy of the segment is invalid at offset {}; run 'lockstep verify --files'",
                          copy.offset()));
}

}  // namespace

Result<void> pack_segment(Disk& disk, const std::string& directory, std::uint64_t segment_id,
                          std::uint64_t used_bytes) {
  const std::string path = directory + "/" + segment_name(segment_id);
  const std::string temporary = path + ".tmp";
  if (disk.available_bytes(directory) < used_bytes)
    return fail(ErrorCode::full, "the disk has no space for a packed copy of the segment; free disk space");
  const auto source = LOCKSTEP_TRY(OwnedFile::open(disk, path, OpenMode::write_direct));
  Result<void> result = write_packed_copy(disk, source.id(), used_bytes, temporary);
  if (result) result = verify_packed_copy(disk, temporary);
  if (result) result = disk.rename(temporary, path);
  if (!result) {
    static_cast<void>(disk.remove(temporary));  // If this fails, the next startup removes the file.
    return result;
  }
  LOCKSTEP_TRY(disk.sync_directory(directory));
  disk.free_gradually(source.id());
  return {};
}

Result<void> unpack_segment(Disk& disk, const std::string& directory, std::uint64_t segment_id) {
  const std::string path = directory + "/" + segment_name(segment_id);
  const std::string temporary = path + ".tmp";
  SegmentImage image(disk);
  LOCKSTEP_TRY(image.open(path));
  if (!image.is_packed()) return {};
  const auto file = LOCKSTEP_TRY(OwnedFile::open(disk, temporary, OpenMode::create_direct));
  AlignedBuffer buffer(packing_buffer_bytes);
  for (std::uint64_t offset = 0; offset < image.bytes(); offset += buffer.size())
    LOCKSTEP_TRY(disk.write(file.id(), offset, buffer.span().first(image.read(offset, buffer.span()))));
  LOCKSTEP_TRY(disk.sync(file.id()));
  LOCKSTEP_TRY(disk.rename(temporary, path));
  return disk.sync_directory(directory);
}

void PackingQueue::add(const SegmentUsage& segment) {
  if (!segment.is_worth_packing()) return;
  waiting_.push_back(segment);
  was_used_ = true;
}

bool PackingQueue::begin(const HardState& stored) {
  if (current_ || waiting_.empty()) return false;
  std::erase_if(waiting_, [&](const SegmentUsage& segment) { return segment.segment_id < stored.oldest_segment_id; });
  // Pack a segment (remove its padding) only once the hard state records its batches as durable. Recovery normally
  // learns that a batch was durable from the blocks after it. Packing can put all of those in one page. If that page
  // were lost, only the hard state would show that this is corruption and not a torn write.
  for (auto segment = waiting_.end(); segment != waiting_.begin();) {
    if ((--segment)->last_index > stored.durable_index) continue;
    current_ = *segment;
    waiting_.erase(segment);
    pacer_.start();
    return true;
  }
  return false;
}

void PackingQueue::run(Disk& disk) {
  disk.pace_with(pacer_);
  const auto packed = pack_segment(disk, directory_, current_->segment_id, current_->used_bytes);
  is_interrupted_ = !packed && pacer_.mode() == Pacer::Mode::cancelled;
  if (is_interrupted_) return;
  const std::string path = directory_ + "/" + segment_name(current_->segment_id);
  // If the segment was pruned while it was being packed, renaming the packed copy may have recreated the file. Remove
  // it again.
  if (const auto state = load_hard_state(disk, directory_); state && current_->segment_id < state->oldest_segment_id)
    static_cast<void>(disk.remove(path));
  else if (!packed)
    log(LogLevel::warning, "journal", "cannot pack segment {} to save space: {}; the next startup tries again", path,
        packed.error().message);
}

void PackingQueue::finish() {
  if (is_interrupted_) waiting_.push_back(*current_);
  current_.reset();
}

}  // namespace lockstep
