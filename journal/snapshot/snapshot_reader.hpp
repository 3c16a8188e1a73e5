// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Reads snapshots. SnapshotReader::open() validates the size, header, footer and table of contents. check_root()
/// ties that table to the state hash, and each image can then be verified alone. SnapshotVerifier checks the whole
/// file.
///
/// Invalid files fail with ErrorCode::corrupt and other versions with ErrorCode::incompatible. Read-only and
/// single-threaded; takes no lock.

#include <functional>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "base/shared_memory.hpp"
#include "base/state_digest.hpp"
#include "journal/disk/disk.hpp"
#include "journal/format/snapshot_format.hpp"
#include "journal/snapshot/image_indexer.hpp"

namespace lockstep {

/// A snapshot's metadata: everything except the saved actor memory.
struct SnapshotContents {
  SnapshotHeader header;
  std::vector<std::byte> manifest = {};
  std::vector<SnapshotShard> shards = {};
  std::vector<SnapshotArena> arenas = {};
};

/// The parts of a snapshot whose size does not depend on its state.
struct SnapshotSummary {
  SnapshotHeader header;
  Digest digest;  ///< See SnapshotReader::digest().
  std::vector<std::byte> manifest;

  [[nodiscard]] std::span<const std::byte> genesis() const { return encoded_genesis_of(header); }
};

/// Reads and validates only the header, footer and manifest.
[[nodiscard]] Result<SnapshotSummary> read_snapshot_summary(Disk& disk, const std::string& path);

class SnapshotReader {
 public:
  /// Opens a snapshot. `mode` is `read`, or `read_direct` to bypass the page cache.
  [[nodiscard]] static Result<SnapshotReader> open(Disk& disk, const std::string& path, OpenMode mode = OpenMode::read);
  /// Creates a reader for a snapshot that is held in memory instead of a file. `images` holds the saved actor memory.
  /// digest() is then zero, and a SnapshotVerifier cannot check the snapshot.
  SnapshotReader(std::string name, SnapshotContents parts, std::unique_ptr<SharedMemory> images);

  [[nodiscard]] const std::string& path() const { return path_; }
  [[nodiscard]] const SnapshotHeader& header() const { return header_; }
  /// Returns the footer checksum, which identifies the snapshot's contents.
  [[nodiscard]] const Digest& digest() const { return digest_; }
  [[nodiscard]] std::span<const std::byte> genesis() const { return encoded_genesis_of(header_); }
  /// Returns the encoded description of the actor and message types of the program that wrote the snapshot.
  [[nodiscard]] std::span<const std::byte> manifest() const { return manifest_; }
  [[nodiscard]] const std::vector<SnapshotShard>& shards() const { return shards_; }
  [[nodiscard]] const std::vector<SnapshotArena>& arenas() const { return arenas_; }
  [[nodiscard]] const std::vector<SnapshotWakeup>& wakeups() const { return wakeups_; }
  /// Returns the keys of the table of contents, in their stored form.
  [[nodiscard]] const std::string& keys() const { return keys_; }
  [[nodiscard]] SnapshotContents contents() const { return {header_, manifest_, shards_, arenas_}; }
  /// Returns the shared memory that holds an in-memory snapshot, or null if the snapshot is a file.
  [[nodiscard]] const SharedMemory* memory() const { return memory_.get(); }

  /// Checks that the digests in the table of contents give the hashes in the header. Reads nothing.
  [[nodiscard]] Result<void> check_root() const;

  /// Copies the saved memory of `arena`, which may be any entry of arenas(). `into` must hold `arena.image_bytes` bytes
  /// and must already be zeroed. All-zero pages are not copied, so that they use no physical memory.
  [[nodiscard]] Result<void> read_image(const SnapshotArena& arena, std::span<std::byte> into);
  /// Like read_image(), and checks the image's digest.
  [[nodiscard]] Result<void> read_verified_image(const SnapshotArena& arena, std::span<std::byte> into);
  /// Replaces `image` with the saved memory of `arena`, and checks its digest.
  [[nodiscard]] Result<void> read_verified_image(const SnapshotArena& arena, std::vector<std::byte>& image);
  /// Copies the bytes of `arena` from `offset` on, and reads no others from the file. Fails if they are outside the
  /// arena. Requires a file that was opened with OpenMode::read.
  [[nodiscard]] Result<void> read_part(const SnapshotArena& arena, std::uint64_t offset,
                                       std::span<std::byte> into) const;
  /// Returns the page of an image that starts at `position` and has `bytes` bytes. The result is valid until the next
  /// read.
  [[nodiscard]] Result<std::span<const std::byte>> page_at(std::uint64_t position, std::size_t bytes);
  /// Returns the bytes of the images that the file stores before `position`.
  [[nodiscard]] std::uint64_t stored_bytes_before(std::uint64_t position) const;

 private:
  friend Result<SnapshotSummary> read_snapshot_summary(Disk& disk, const std::string& path);

  struct Hole : SnapshotHole {
    std::uint64_t earlier_bytes = 0;  ///< The total size of the holes before this one.
  };
  /// The bytes from one position up to the next start or end of a hole.
  struct Extent {
    std::optional<std::uint64_t> file_offset;  ///< Nullopt in a hole.
    std::uint64_t bytes = 0;
  };

  SnapshotReader(Disk& disk, std::string path, FileId file) : disk_(&disk), path_(std::move(path)), file_(disk, file) {}

  [[nodiscard]] static Result<SnapshotReader> open_without_table(Disk& disk, const std::string& path, OpenMode mode);
  [[nodiscard]] Extent extent_at(std::uint64_t position) const;
  [[nodiscard]] Result<std::span<const std::byte>> view(std::uint64_t offset, std::size_t bytes);
  [[nodiscard]] Result<void> read_ends();
  [[nodiscard]] Result<void> read_manifest();
  [[nodiscard]] Result<void> check_counts() const;
  [[nodiscard]] Result<void> read_table();
  [[nodiscard]] Result<void> check_keys_and_wakeups() const;
  [[nodiscard]] Result<void> check_table();
  [[nodiscard]] Result<std::uint64_t> check_holes();
  [[nodiscard]] Result<void> check_padding(std::uint64_t offset);
  [[nodiscard]] Result<void> read_at(std::uint64_t offset, std::span<std::byte> into) const;
  [[nodiscard]] std::unexpected<Error> corrupt(const std::string& what) const;

  Disk* disk_ = nullptr;
  std::string path_;
  OwnedFile file_;
  SnapshotHeader header_;
  SnapshotFooter footer_;
  Digest digest_;
  std::vector<std::byte> manifest_;
  std::vector<SnapshotShard> shards_;
  std::vector<SnapshotArena> arenas_;
  std::vector<Hole> holes_;
  std::vector<SnapshotWakeup> wakeups_;
  std::string keys_;
  std::unique_ptr<SharedMemory> memory_;
  std::uint64_t read_alignment_ = 1;
  AlignedBuffer buffer_;
  std::span<const std::byte> buffered_;  // The valid part of buffer_, or all of memory_.
  std::uint64_t buffered_offset_ = 0;    // File offset of buffered_.
};

class SnapshotVerifier {
 public:
  using ImageCheck = std::function<Result<void>(const SnapshotArena&, std::span<const std::byte> image)>;

  /// `check` receives each image that matches its digest. It makes the verifier hold one image in memory.
  explicit SnapshotVerifier(SnapshotReader&& reader, ImageCheck check = {})
      : reader_(std::move(reader)), check_(std::move(check)) {}
  /// Reads and hashes up to 1 MiB. Returns true once the whole snapshot is verified.
  [[nodiscard]] Result<bool> step();
  /// Runs all remaining steps, and returns the reader.
  [[nodiscard]] Result<SnapshotReader> finish() &&;
  [[nodiscard]] const SnapshotReader& reader() const { return reader_; }
  /// Returns the progress, from 0 to SnapshotHeader::image_bytes.
  [[nodiscard]] std::uint64_t read_bytes() const { return reader_.stored_bytes_before(disk_block_bytes + read_); }

 private:
  [[nodiscard]] Result<void> check_table() const;
  [[nodiscard]] std::unexpected<Error> corrupt(const std::string& what) const;

  SnapshotReader reader_;
  ImageCheck check_;
  std::vector<std::byte> image_;
  StateDigest state_;
  ImageIndexer indexer_;
  std::uint64_t read_ = 0;
  std::size_t arena_ = 0;  // Index of the arena being verified.
};

/// Reads the whole snapshot and checks its contents against the hashes in its header.
[[nodiscard]] Result<void> verify_snapshot(Disk& disk, const std::string& path);

}  // namespace lockstep
