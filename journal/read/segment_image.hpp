// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Reads the bytes of a segment as the writer wrote them, even if the file has since been packed, that is, rewritten
/// without its padding (journal/format/format.hpp). Unreadable sectors and corrupt pages read as
/// `unreadable_fill`, so the blocks in them count as corrupt. Reading a packed file is fast only at ascending offsets.
/// Single-threaded.

#include <optional>
#include <string>

#include "base/aligned_buffer.hpp"
#include "journal/disk/disk.hpp"
#include "journal/format/format.hpp"

namespace lockstep {

class SegmentImage {
 public:
  explicit SegmentImage(Disk& disk) : disk_(&disk) {}

  [[nodiscard]] Result<void> open(const std::string& path, OpenMode mode = OpenMode::read);
  void close() { file_.close(); }

  [[nodiscard]] bool is_packed() const { return is_packed_; }
  /// Returns the size of the segment as it was written, including any padding that packing has removed.
  [[nodiscard]] std::uint64_t bytes() const { return bytes_; }
  /// Returns the size of the file on disk.
  [[nodiscard]] std::uint64_t stored_bytes() const { return stored_bytes_; }
  /// Fills `into` and returns the number of bytes read, which is smaller only at the end of the segment.
  [[nodiscard]] std::size_t read(std::uint64_t offset, std::span<std::byte> into);

 private:
  struct Page {
    const PackedPageHeader* header = nullptr;
    std::span<const PackedRun> runs;
    const std::byte* data = nullptr;
    std::uint64_t image_end = 0;
  };

  [[nodiscard]] Result<void> detect_packing(const std::string& path);
  /// Returns the sector at a file offset, or an empty span. If the sector is not in buffer_, first reads `read_bytes`
  /// bytes from the file.
  [[nodiscard]] std::span<const std::byte> sector_at(std::uint64_t file_offset, std::size_t read_bytes);
  /// Returns the packed page at a file offset, or nullopt if it is invalid. The result points into buffer_.
  [[nodiscard]] std::optional<Page> page_at(std::uint64_t file_offset, std::size_t read_bytes);
  /// Decodes the part of `page` that overlaps `into`, which starts at `offset` in the unpacked segment.
  static void decode(const Page& page, std::uint64_t offset, std::span<std::byte> into);

  Disk* disk_;
  OwnedFile file_;
  std::uint64_t bytes_ = 0;
  std::uint64_t stored_bytes_ = 0;
  bool is_packed_ = false;
  std::optional<std::uint64_t> nonce_;

  AlignedBuffer buffer_;
  std::uint64_t buffered_from_ = 0;
  std::size_t buffered_bytes_ = 0;
  std::uint64_t next_page_ = 0;  ///< File offset of the packed page at which a sequential read continues.
  std::uint64_t read_end_ = 0;
};

}  // namespace lockstep
