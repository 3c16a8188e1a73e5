// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A MemorySnapshot passes the whole state to another executable without disk I/O. It is a memfd, so a child process
/// can migrate it and it survives exec. Execution::restore() maps its large arenas instead of copying them.
///
///     SnapshotHeader (4096 bytes) | images | SnapshotShard entries | SnapshotArena entries | manifest
///
/// The structs are those of a snapshot file, but the magic number differs and there are no holes. An image is the used
/// part of one arena. Images may be in any order, with gaps. An image of at least SharedMemory::min_mapped_bytes has
/// its own pages. A large image is followed by a gap, into which a migration can grow it. The header is written last,
/// so an interrupted update leaves an invalid snapshot. Blocking; not thread-safe.

#include "base/descriptor.hpp"
#include "journal/snapshot/snapshot_reader.hpp"

namespace lockstep {

class Execution;

inline constexpr std::uint64_t memory_snapshot_magic = magic("LKSTSNPM");
/// The old and the new release of a live upgrade must both accept this version.
inline constexpr std::uint16_t memory_snapshot_version = 4;

class MemorySnapshot {
 public:
  /// Creates an empty snapshot. Allocating `reserve_bytes` in advance makes capture() faster.
  [[nodiscard]] static Result<MemorySnapshot> create(std::uint64_t reserve_bytes = 0);
  /// Takes ownership of the memfd of a snapshot that another process created.
  [[nodiscard]] static MemorySnapshot adopt(Descriptor file) { return MemorySnapshot(std::move(file)); }
  /// Verifies and copies another snapshot.
  [[nodiscard]] static Result<MemorySnapshot> copy_of(SnapshotReader& source);

  /// Returns the memfd. create() sets its close-on-exec flag.
  [[nodiscard]] int descriptor() const { return file_.get(); }

  /// Copies the state of `execution`, which must not have changed since the hashes in `header` were computed. Any
  /// thread may call this function while the executors run no handler, query or checkpoint.
  [[nodiscard]] Result<void> capture(Execution& execution, const SnapshotHeader& header,
                                     std::span<const std::byte> manifest);
  /// Changes the snapshot's journal position to a later batch. The batches in between must not have changed the state.
  [[nodiscard]] Result<void> set_position(const JournalPosition& position);

  /// Returns a reader, which may outlive this object. Execution::restore() takes ownership of the arenas' memory, so
  /// the snapshot is unusable afterwards.
  [[nodiscard]] Result<SnapshotReader> reader() const;

  /// Starts modifying the snapshot, which is invalid until seal() is called. The arenas already stored are kept.
  /// `current` is the snapshot's header before the change.
  [[nodiscard]] Result<void> begin_update(const SnapshotHeader& current);
  /// Appends the bytes of one arena and returns their offset in the snapshot.
  [[nodiscard]] Result<std::uint64_t> append(std::span<const std::byte> image);
  /// Writes the table of contents, the manifest and the header.
  [[nodiscard]] Result<void> seal(const SnapshotContents& contents);

 private:
  explicit MemorySnapshot(Descriptor file) : file_(std::move(file)) {}

  [[nodiscard]] Result<SnapshotHeader> read_header() const;
  [[nodiscard]] Result<void> write_header(SnapshotHeader header);
  [[nodiscard]] Result<void> write_at(std::uint64_t offset, std::span<const std::byte> bytes);
  [[nodiscard]] Result<void> write_next(std::span<const std::byte> bytes);
  [[nodiscard]] Result<void> flush_page();
  void leave_gap(std::uint64_t bytes);

  Descriptor file_;
  std::uint64_t end_ = sizeof(SnapshotHeader);  // Offset at which buffer_ will be written.
  std::vector<std::byte> buffer_;               // Collects small arenas, to save system calls.
};

}  // namespace lockstep
