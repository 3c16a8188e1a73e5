// SPDX-License-Identifier: Apache-2.0
#pragma once
/// The endpoints from which `backup` copies a node's history. They read the data directory on the admin server's
/// threads, so a commit never waits for them. Thread-safe.
///
///     GET /backup?client=ID&stored=BATCH&time=NS&restorable=0|1    reports a backup's progress; returns a BackupOffer
///     GET /backup?take_snapshot=1                                  returns a BackupOffer, and starts a new snapshot
///     GET /backup?keep_snapshot=1                                  returns a BackupOffer, and keeps its snapshot
///     GET /backup/log?from=BATCH[&to=BATCH]                        returns a chunk (backup/chunk.hpp)
///     GET /backup/snapshot?batch=BATCH&offset=BYTES                returns a part of a snapshot file
///     GET /backup/executable?release=N&build=ID&offset=BYTES       returns a part of an offered executable
///
/// A batch is served once this node has executed and stored it. A checkpoint also waits until a majority has the same
/// hashes. The node keeps the batches after `stored`, up to [backup] keep_bytes. A snapshot that is being copied
/// stays readable after the node has pruned it, because its file is kept open.

#include <functional>
#include <list>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <vector>

#include "base/clock.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/read/reader.hpp"
#include "journal/repair/skips.hpp"
#include "replay/core/release_executable.hpp"
#include "runtime/apply/execution.hpp"
#include "runtime/storage/checkpoint_agent.hpp"
#include "runtime/storage/snapshot_agent.hpp"

namespace lockstep {

/// A reply of /backup/log ends once it has this size. A smaller one holds all batches that were available.
inline constexpr std::size_t full_chunk_bytes = 4U << 20U;

/// A reply of /backup/snapshot has at most this size. Even a slow link carries it before the snapshot is released.
inline constexpr std::size_t snapshot_part_bytes = 1U << 20U;

/// The executable of a release that a node's journal has.
struct OfferedExecutable {
  std::uint32_t release = 0;
  std::string build = {};
  std::uint64_t bytes = 0;
  std::uint64_t first_batch = 0;  ///< This and the next field are those of the Release.
  std::uint64_t last_batch = 0;

  /// Returns the BackupObject::label of its copy.
  [[nodiscard]] std::string label() const { return std::to_string(release) + '.' + build; }
};

/// What a node can give to a backup.
struct BackupOffer {
  std::uint64_t history = 0;  ///< See ChunkHeader::history.
  std::uint64_t first_batch = 0;
  std::uint64_t last_batch = 0;
  std::uint64_t frozen_batch = 0;  ///< The last batch of the previous release, or 0.
  // The newest snapshot that a majority has confirmed. All zero if there is none.
  std::uint64_t snapshot_batch = 0;
  std::uint64_t snapshot_seq = 0;
  std::int64_t snapshot_time_ns = 0;
  std::uint64_t snapshot_bytes = 0;
  std::uint64_t needed_snapshot = 0;  ///< A replay from a snapshot before this batch may not reach the member's state.
  std::vector<OfferedExecutable> executables = {};

  [[nodiscard]] std::string encode() const;
  [[nodiscard]] static Result<BackupOffer> decode(std::string_view text);
};

class BackupSource {
 public:
  /// The parts of a node. They must outlive the source.
  struct Node {
    Clock& clock;
    Disk* disk;  ///< Null for the host's file system. Otherwise no executables are offered.
    std::string directory;
    bool keeps_batches;  ///< The node may keep batches beyond its usual history.
    const HardState& identity;
    const Genesis& genesis;
    std::span<const std::byte> manifest;  ///< Of the running release.
    const Skips& skips;
    Execution& execution;
    CheckpointAgent* checkpoints;                 ///< Null if the node executes no more batches.
    SnapshotAgent* snapshots;                     ///< Null if the node takes no snapshots.
    std::function<void()> on_corruption = [] {};  ///< Called if the journal fails a read. Must be thread-safe.
  };

  explicit BackupSource(Node node);

  /// Returns the body of the reply. Fails with ErrorCode::usage if the request is invalid.
  [[nodiscard]] Result<std::string> answer(std::string_view path, std::map<std::string, std::string> parameters);

  /// Returns for how long the slowest backup has been missing a batch. Returns nullopt if this node has no backup.
  [[nodiscard]] std::optional<std::int64_t> lag_ns();
  /// Closes the snapshots that no backup has read for a minute. Call periodically. May block.
  void release_snapshots();

 private:
  /// Reads segments with O_DIRECT, because cached pages would slow down the journal's direct writes.
  struct UncachedDisk : PosixDisk {
    Result<FileId> open(const std::string& path, OpenMode mode) override {
      return PosixDisk::open(path, path.ends_with(".jnl") ? OpenMode::read_direct : mode);
    }
  };
  /// A reader that the next request can continue, so that it need not seek.
  struct LogCursor {
    JournalReader reader;
    std::optional<BatchView> unsent = {};
    JournalPosition before = {};  ///< The position before `unsent`.
    [[nodiscard]] std::uint64_t next_index() const { return unsent ? unsent->header->index : reader.next_index(); }
  };
  struct Progress {
    std::uint64_t stored = 0;
    std::int64_t time_ns = 0;  ///< The backup lacks nothing up to this time. It is 0 before the first batch.
    bool is_restorable = true;
    std::int64_t reported_at_ns = 0;
    std::int64_t first_report_time_ns = 0;  ///< On the real-time clock, as `time_ns` is.
  };

  struct KeptSnapshot {
    std::shared_ptr<OwnedFile> file;
    std::int64_t used_at_ns = 0;
  };

  struct OpenExecutable {
    OfferedExecutable offered;
    ReleaseExecutable file;
  };

  void note_progress(std::uint64_t client, Progress progress);
  [[nodiscard]] std::uint64_t last_batch();
  [[nodiscard]] Result<BackupOffer> offer();
  [[nodiscard]] Result<std::shared_ptr<OwnedFile>> keep_snapshot(std::uint64_t batch);
  [[nodiscard]] Result<std::string> read_log(std::uint64_t from, std::uint64_t to);
  [[nodiscard]] Result<std::string> read_chunk(LogCursor& cursor, std::uint64_t last, const HardState& hard_state);
  [[nodiscard]] Result<std::string> read_snapshot(std::uint64_t batch, std::uint64_t offset);
  [[nodiscard]] const std::vector<OpenExecutable>& executables();
  [[nodiscard]] Result<std::string> read_executable(const std::string& label, std::uint64_t offset);

  const Node node_;
  const std::uint64_t history_;
  UncachedDisk host_disk_;
  Disk& disk_ = node_.disk != nullptr ? *node_.disk : host_disk_;

  std::once_flag executables_once_;
  std::vector<OpenExecutable> executables_;  // Constant after executables_once_.

  std::mutex mutex_;  // Guards the fields below. It is never held during I/O.
  std::map<std::uint64_t, Progress> backups_;
  std::list<LogCursor> cursors_;
  std::map<std::uint64_t, KeptSnapshot> snapshots_;  // By batch.
  BackupOffer offer_;
  std::uint64_t offered_segment_ = 0;  // The oldest segment when offer_ was read.
};

}  // namespace lockstep
