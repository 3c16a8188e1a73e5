// SPDX-License-Identifier: Apache-2.0
#include "journal/read/segment_image.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstring>

#include "journal/disk/file_contents.hpp"
#include "journal/format/block.hpp"

namespace lockstep {

Result<void> SegmentImage::open(const std::string& path, OpenMode mode) {
  *this = SegmentImage(*disk_);
  file_ = LOCKSTEP_TRY(OwnedFile::open(*disk_, path, mode));
  bytes_ = stored_bytes_ = LOCKSTEP_TRY(disk_->size(file_.id()));
  return detect_packing(path);
}

/// Determines whether the file is packed (stored without padding). Looks for a valid packed page at the start, middle
/// and end of the file, so that one corrupt range cannot make a packed file look unpacked.
Result<void> SegmentImage::detect_packing(const std::string& path) {
  const auto first = sector_at(0, disk_block_bytes);
  if (first.empty()) return {};
  if (const auto& segment = *reinterpret_cast<const SegmentHeader*>(first.data()); !segment_header_defect(segment)) {
    if (stored_bytes_ == segment.segment_bytes) return {};
    nonce_ = segment.nonce;
  }
  const std::uint64_t sectors = stored_bytes_ / disk_block_bytes;
  for (const std::uint64_t sector : {std::uint64_t{1}, sectors / 2, sectors - 1}) {
    const auto page = page_at(sector * disk_block_bytes, disk_block_bytes);
    if (!page) continue;
    if (page->header->version != packed_page_version)
      return fail(
          ErrorCode::incompatible,
          fmt::format("{} is packed in the unsupported version {}; use a newer lockstep", path, page->header->version));
    is_packed_ = true;
    nonce_ = page->header->nonce;
    bytes_ = page->header->image_bytes;
    break;
  }
  return {};
}

std::span<const std::byte> SegmentImage::sector_at(std::uint64_t file_offset, std::size_t read_bytes) {
  if (file_offset < buffered_from_ || file_offset + disk_block_bytes > buffered_from_ + buffered_bytes_) {
    if (buffer_.size() < read_bytes) buffer_ = AlignedBuffer(read_bytes);
    buffered_from_ = file_offset;
    buffered_bytes_ = read_past_errors(*disk_, file_.id(), file_offset, buffer_.span().first(read_bytes));
    if (buffered_bytes_ < disk_block_bytes) return {};
  }
  return buffer_.span().subspan(file_offset - buffered_from_, disk_block_bytes);
}

std::optional<SegmentImage::Page> SegmentImage::page_at(std::uint64_t file_offset, std::size_t read_bytes) {
  const auto sector = sector_at(file_offset, read_bytes);
  if (sector.empty()) return std::nullopt;
  const auto* header = reinterpret_cast<const PackedPageHeader*>(sector.data());
  std::size_t used = packed_data_offset(header->run_count);
  if (header->magic != packed_page_magic || used > sector.size() ||
      header->checksum != packed_page_checksum(sector, header->run_count) || header->file_offset != file_offset ||
      header->nonce != nonce_.value_or(header->nonce) || header->image_bytes > max_segment_bytes)
    return std::nullopt;
  const std::span runs(reinterpret_cast<const PackedRun*>(header + 1), header->run_count);
  Page page{header, runs, sector.data() + used, header->image_offset};
  for (const PackedRun& run : runs) {
    used += run.data_bytes;
    page.image_end += std::uint64_t{run.data_bytes} + run.padding_bytes;
  }
  if (used > sector.size() || page.image_end > header->image_bytes) return std::nullopt;
  return page;
}

void SegmentImage::decode(const Page& page, std::uint64_t offset, std::span<std::byte> into) {
  const auto clip = [&](std::uint64_t at) { return std::clamp<std::uint64_t>(at, offset, offset + into.size()); };
  std::uint64_t start = page.header->image_offset;
  std::memset(into.data() + (clip(start) - offset), static_cast<int>(journal_padding),
              clip(page.image_end) - clip(start));
  const std::byte* data = page.data;
  for (const PackedRun& run : page.runs) {
    const std::uint64_t from = clip(start);
    const std::uint64_t to = clip(start + run.data_bytes);
    if (from < to) std::memcpy(into.data() + (from - offset), data + (from - start), to - from);
    data += run.data_bytes;
    start += std::uint64_t{run.data_bytes} + run.padding_bytes;
  }
}

std::size_t SegmentImage::read(std::uint64_t offset, std::span<std::byte> into) {
  constexpr std::size_t read_ahead_bytes = 64 << 10;
  if (!is_packed_) return read_past_errors(*disk_, file_.id(), offset, into);
  if (offset >= bytes_ || into.empty()) return 0;
  into = into.first(std::min<std::uint64_t>(into.size(), bytes_ - offset));
  std::memset(into.data(), unreadable_fill, into.size());
  if (offset < sizeof(SegmentHeader)) {
    const auto header = into.first(std::min<std::uint64_t>(into.size(), sizeof(SegmentHeader) - offset));
    static_cast<void>(read_past_errors(*disk_, file_.id(), offset, header));
  }
  if (offset < read_end_) next_page_ = 0;
  read_end_ = offset + into.size();
  for (; next_page_ < stored_bytes_; next_page_ += disk_block_bytes) {
    const auto page = page_at(next_page_, std::clamp<std::size_t>(next_page_, disk_block_bytes, read_ahead_bytes));
    if (!page) continue;
    decode(*page, offset, into);
    if (page->image_end >= read_end_) break;
  }
  return into.size();
}

}  // namespace lockstep
