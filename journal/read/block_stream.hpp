// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A buffered, sequential reader of the blocks in one segment. It validates each block and its link to the previous one
/// (block number, checksum), but does not interpret payloads. A writer may append concurrently; see refresh().
/// Unreadable sectors count as corrupt. Single-threaded.

#include <optional>
#include <string>

#include "base/error.hpp"
#include "journal/format/block.hpp"
#include "journal/read/segment_image.hpp"

namespace lockstep {

class BlockStream {
 public:
  explicit BlockStream(Disk& disk) : image_(disk) {}

  /// Opens a segment and reads its header. An invalid header is reported by header_defect(), not as an error. A corrupt
  /// header is restored in memory if a checksum confirms the correction.
  [[nodiscard]] Result<void> open(const std::string& path, OpenMode mode = OpenMode::read);
  /// Substitutes `header` for the segment's lost header and rewinds to the first block.
  void assume(const SegmentHeader& header);
  void close() { image_.close(); }

  [[nodiscard]] const SegmentHeader& header() const { return header_; }
  [[nodiscard]] const std::optional<SegmentHeaderDefect>& header_defect() const { return header_defect_; }
  /// Returns true if header() is usable: it was read intact, reconstructed after corruption, or given to assume().
  [[nodiscard]] bool header_known() const { return header_status_ != HeaderStatus::unknown; }
  /// Returns true if the header was corrupt and has been restored exactly.
  [[nodiscard]] bool header_restored() const { return header_status_ == HeaderStatus::restored; }
  /// Returns true if the file is shorter than the size in its header.
  [[nodiscard]] bool is_short_file() const { return header_known() && file_bytes() < header_.segment_bytes; }
  [[nodiscard]] const std::string& path() const { return path_; }
  /// Returns the segment's size in bytes. For a packed file (one stored without padding), this is the unpacked size.
  [[nodiscard]] std::uint64_t file_bytes() const { return image_.bytes(); }
  [[nodiscard]] const SegmentImage& image() const { return image_; }

  /// Validates the block at offset(). The result's spans are valid until the next non-const call.
  [[nodiscard]] BlockExamination examine();
  /// Returns the header of the block at offset(), or null if it is invalid. Reads nothing after that header.
  [[nodiscard]] const BlockHeader* peek_block_header();
  /// Advances past a block that examine() found valid.
  void accept(const BlockExamination& block);
  /// Discards the buffer, so that examine() sees newly written data.
  void refresh();
  /// Like examine(), but if the block seems invalid, reads it from disk again. A running node may have written the
  /// block after it was buffered here. Rereading is much cheaper than the search for corruption that would follow.
  [[nodiscard]] BlockExamination examine_current();

  [[nodiscard]] std::uint64_t offset() const { return offset_; }
  [[nodiscard]] std::uint32_t next_block_no() const { return next_block_no_; }
  [[nodiscard]] const Digest& last_checksum() const { return last_checksum_; }

  /// Summary of the file from offset() onwards, used to classify an invalid block.
  struct Remainder {
    bool blank = true;                  ///< All bytes are zero.
    std::uint32_t highest_block = 0;    ///< Highest block number in a valid header; 0 if none.
    std::uint64_t highest_durable = 0;  ///< Highest block number that any valid header records as durable.
    std::uint64_t highest_index = 0;
  };
  [[nodiscard]] Remainder scan_after();
  /// Returns the segment's nonce (random id) as stored in its first valid block. Used when the segment header is lost.
  [[nodiscard]] std::optional<std::uint64_t> nonce_of_blocks(std::uint64_t segment_id, const ClusterId& cluster_id);
  /// Skips an invalid block and resumes at the next valid block header. Returns false if there is none.
  [[nodiscard]] bool resume_after();

 private:
  static constexpr std::size_t read_ahead_bytes = std::size_t{1} << 20;
  enum class HeaderStatus { unknown, intact, restored, assumed };

  void read_header();

  /// Returns `bytes` bytes at `offset` (fewer at the end of the file). On a buffer miss, reads up to `ahead` more.
  std::span<const std::byte> window(std::uint64_t offset, std::size_t bytes, std::size_t ahead = read_ahead_bytes);
  void refill(std::uint64_t offset, std::size_t needed);

  SegmentImage image_;
  std::string path_;
  SegmentHeader header_;
  std::optional<SegmentHeaderDefect> header_defect_;
  HeaderStatus header_status_ = HeaderStatus::unknown;

  AlignedBuffer buffer_;
  std::uint64_t buffered_from_ = 0;
  std::size_t buffered_bytes_ = 0;

  std::uint64_t offset_ = 0;
  std::uint32_t next_block_no_ = 1;
  Digest last_checksum_;
};

}  // namespace lockstep
