// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A MemorySnapshot passes the whole state to another executable without disk I/O. It is a memfd, so a child process
/// can migrate it and it survives exec. Execution::restore() uses its arenas in place.
///
///     SnapshotHeader (4096 bytes) | images | SnapshotShard entries | SnapshotArena entries | manifest | PendingArenas
///
/// The structs are those of a snapshot file, but the magic number differs and there are no holes. An image is the used
/// part of one arena. Images may be in any order, with gaps. An image of at least SharedMemory::min_mapped_bytes has
/// its own pages. A large image is followed by a gap, into which it can grow.
///
/// With the flag `partly_migrated`, only the pending arenas belong to the release that the header describes. The next
/// release has already migrated the others. Without that flag, the snapshot ends after the manifest.
///
/// The header is written last, so an interrupted update leaves an invalid snapshot. Blocking; not thread-safe.

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <span>
#include <utility>
#include <vector>

#include "base/descriptor.hpp"
#include "journal/snapshot/snapshot_reader.hpp"

namespace lockstep {

inline constexpr std::uint64_t memory_snapshot_magic = magic("LKSTSNPM");
/// The old and the new release of a live upgrade must both accept this version.
inline constexpr std::uint16_t memory_snapshot_version = 4;

/// An arena that the next release has yet to migrate.
struct PendingArena {
  std::uint64_t index = 0;       ///< Of its SnapshotArena entry.
  std::uint64_t room_bytes = 0;  ///< The space at its offset that the result may use. With 0, the result moves.
};
static_assert(sizeof(PendingArena) == 16 && offsetof(PendingArena, room_bytes) == 8);

class MemorySnapshot {
 public:
  static constexpr std::uint16_t partly_migrated = 1;  ///< In SnapshotHeader::flags.
  static constexpr const char* name = "the upgrade's in-memory snapshot";

  /// A mapping of a snapshot. Its spans are valid until begin_update().
  struct View {
    std::unique_ptr<SharedMemory> memory;
    SnapshotHeader header;
    std::span<const SnapshotShard> shards = {};
    std::span<const SnapshotArena> arenas = {};
    std::span<const std::byte> manifest = {};
    std::vector<PendingArena> pending = {};

    [[nodiscard]] SnapshotContents contents() const;
    [[nodiscard]] std::span<std::byte> image(const SnapshotArena& arena) const {
      return memory->bytes().subspan(arena.offset, arena.image_bytes);
    }
  };
  /// Fails unless the host can spare that many bytes of memory.
  using MemoryCheck = std::function<Result<void>(std::uint64_t bytes)>;

  /// Returns the size of an image with the zeros that must follow it.
  [[nodiscard]] static std::uint64_t padded_bytes(std::uint64_t image_bytes);
  /// Returns true if an image may be stored in the `room_bytes` at `offset`.
  [[nodiscard]] static bool fits(std::uint64_t image_bytes, std::uint64_t offset, std::uint64_t room_bytes);

  /// Creates an empty snapshot.
  [[nodiscard]] static Result<MemorySnapshot> create();
  /// Takes ownership of the memfd of a snapshot that another process created.
  [[nodiscard]] static MemorySnapshot adopt(Descriptor file) { return MemorySnapshot(std::move(file)); }
  /// Verifies and copies another snapshot.
  [[nodiscard]] static Result<MemorySnapshot> copy_of(SnapshotReader& source);

  /// Returns the memfd. create() sets its close-on-exec flag.
  [[nodiscard]] int descriptor() const { return file_.get(); }

  /// Sets a check that runs before the snapshot or its migration takes more memory. It may be empty.
  void set_memory_check(MemoryCheck check) { check_ = std::move(check); }
  /// Call before taking `bytes` of memory. Runs the check, but only once for several small amounts.
  [[nodiscard]] Result<void> require_memory(std::uint64_t bytes);

  /// Changes the snapshot's journal position to a later batch. The batches in between must not have changed the state.
  [[nodiscard]] Result<void> set_position(const JournalPosition& position);

  /// Returns a reader, which may outlive this object. Execution::restore() takes ownership of the arenas' memory, so
  /// the snapshot is unusable afterwards.
  [[nodiscard]] Result<SnapshotReader> reader() const;
  [[nodiscard]] Result<View> view() const;

  /// Starts modifying the snapshot, which is invalid until seal() is called. The arenas already stored are kept.
  /// `current` is the snapshot's header before the change.
  [[nodiscard]] Result<void> begin_update(const SnapshotHeader& current);
  /// Reserves room for an image after all others, and returns its offset. The room ends at end_offset().
  [[nodiscard]] Result<std::uint64_t> allocate(std::uint64_t image_bytes);
  [[nodiscard]] std::uint64_t end_offset() const { return end_; }
  /// Writes a part of an image. Consecutive writes share a system call.
  [[nodiscard]] Result<void> write(std::uint64_t offset, std::span<const std::byte> bytes);
  [[nodiscard]] Result<void> write_zeros(std::uint64_t begin, std::uint64_t end);
  /// Appends the bytes of one arena, with room for at least `room_bytes`, and returns their offset.
  [[nodiscard]] Result<std::uint64_t> append(std::span<const std::byte> image, std::uint64_t room_bytes = 0);
  /// Frees the pages that lie entirely within [begin, end). Thread-safe.
  void discard(std::uint64_t begin, std::uint64_t end) const;

  /// Writes the table of contents, the manifest and the header.
  [[nodiscard]] Result<void> seal(const SnapshotContents& contents);
  /// These three are the steps of seal(). The snapshot is partly migrated unless `pending` is empty.
  [[nodiscard]] Result<void> begin_table(SnapshotHeader& header, std::span<const SnapshotShard> shards);
  [[nodiscard]] Result<void> add_entries(std::span<const SnapshotArena> arenas) {
    return write_next(std::as_bytes(arenas));
  }
  [[nodiscard]] Result<void> end_table(SnapshotHeader header, std::span<const std::byte> manifest,
                                       std::span<const PendingArena> pending);

 private:
  explicit MemorySnapshot(Descriptor file) : file_(std::move(file)) {}

  [[nodiscard]] Result<SnapshotHeader> read_header() const;
  [[nodiscard]] Result<void> write_header(SnapshotHeader header);
  [[nodiscard]] Result<void> write_at(std::uint64_t offset, std::span<const std::byte> bytes);
  [[nodiscard]] Result<void> write_next(std::span<const std::byte> bytes);
  [[nodiscard]] Result<void> flush();

  Descriptor file_;
  std::uint64_t end_ = sizeof(SnapshotHeader);
  std::vector<std::byte> buffer_;  // Collects small writes.
  std::uint64_t buffer_offset_ = 0;
  MemoryCheck check_;
  std::uint64_t checked_bytes_ = 0;  // Memory that has passed the check and has not been taken yet.
};

}  // namespace lockstep
