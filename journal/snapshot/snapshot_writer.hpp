// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Streams a snapshot to disk with direct I/O and computes its state hash in the same pass. The file is named `*.tmp`
/// until it has been synced, read back and verified. Call order:
///
///   1. For each shard, begin_shard(). For each arena of that shard, begin_arena() and then add_pages() as needed.
///   2. seal().
///   3. verify(), until it returns true.
///   4. publish().
///
/// Each call except seal() does bounded I/O: at most the size of its input plus 1 MiB. The writer is unusable after an
/// error. Destroying the writer before publish() removes the file. Blocking; not thread-safe.

#include <deque>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/error.hpp"
#include "base/state_digest.hpp"
#include "journal/disk/disk.hpp"
#include "journal/format/snapshot_format.hpp"
#include "journal/snapshot/image_indexer.hpp"
#include "journal/snapshot/snapshot_reader.hpp"

namespace lockstep {

class SnapshotWriter {
 public:
  /// Creates `snap-*.snp.tmp`, replacing any leftover file.
  [[nodiscard]] static Result<SnapshotWriter> create(Disk& disk, const std::string& directory, std::uint64_t index);
  SnapshotWriter(SnapshotWriter&&) = default;
  SnapshotWriter& operator=(SnapshotWriter&&) = delete;
  ~SnapshotWriter();

  void begin_shard(const Digest& effects, std::uint64_t tables_digest);
  /// Starts writing the next arena (an actor's memory). Its size, `image_bytes`, must be positive.
  void begin_arena(std::uint32_t actor_type, std::uint64_t actor_key, std::uint64_t image_bytes);
  /// Appends pages to the current arena. Only the arena's last page may be short. Pages of zeros become holes.
  [[nodiscard]] Result<void> add_pages(std::span<const std::byte> pages);

  /// Writes the table of contents, footer and header, then syncs. In `header`, the caller sets the cluster id, journal
  /// position, initial configuration (`genesis`) and expected state and output hashes (`root`, `effects`). Fails with
  /// ErrorCode::diverged if the written data has different hashes.
  [[nodiscard]] Result<void> seal(SnapshotHeader header, std::span<const std::byte> manifest = {});
  /// Reads back up to 1 MiB. Returns true once the whole file is verified.
  [[nodiscard]] Result<bool> verify();
  /// Durably renames the file to snapshot_name(), followed by `suffix`.
  [[nodiscard]] Result<void> publish(std::string_view suffix = {});

  /// Returns the snapshot's digest. It is valid once seal() has completed the file.
  [[nodiscard]] const Digest& digest() const { return digest_; }
  [[nodiscard]] std::uint64_t written_bytes() const { return offset_; }

 private:
  SnapshotWriter(Disk& disk, std::string directory, std::uint64_t index, FileId file);

  [[nodiscard]] std::string temporary_path() const;
  void end_arena();
  void end_shard();
  [[nodiscard]] bool add_to_hole(std::span<const std::byte> page);
  [[nodiscard]] Result<void> put(std::span<const std::byte> bytes);
  [[nodiscard]] Result<Digest> put_table();
  [[nodiscard]] Result<void> flush();

  Disk* disk_;
  std::string directory_;
  std::uint64_t index_;
  OwnedFile file_;
  AlignedBuffer buffer_;
  std::size_t buffered_ = 0;
  std::uint64_t offset_ = disk_block_bytes;    // File offset at which the buffered data will be written.
  std::uint64_t position_ = disk_block_bytes;  // Of the next page.
  StateDigest state_;
  ImageIndexer indexer_;
  std::vector<SnapshotShard> shards_;
  std::deque<SnapshotArena> arenas_;
  std::deque<SnapshotHole> holes_;
  bool arena_open_ = false;
  Digest digest_;
  std::optional<SnapshotVerifier> verifier_;
};

}  // namespace lockstep
