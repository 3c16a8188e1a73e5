// SPDX-License-Identifier: Apache-2.0
#include "runtime/upgrade/memory_snapshot.hpp"

#include <fcntl.h>
#include <fmt/format.h>
#include <sys/mman.h>

#include <algorithm>
#include <cerrno>

#include "base/aligned_buffer.hpp"
#include "base/error.hpp"
#include "lockstep/detail/assert.hpp"
#include "runtime/memory/growing_buffer.hpp"

namespace lockstep {
namespace {

std::unexpected<Error> invalid_memory_snapshot() {
  return fail(ErrorCode::corrupt,
              fmt::format("{} is incomplete or has the format of another version of lockstep", MemorySnapshot::name));
}

/// Moves `count` entries from the start of `bytes` to `entries`. Returns false if `bytes` is too short.
template <class Entry>
bool take_entries(std::span<const std::byte>& bytes, std::uint64_t count, std::span<const Entry>& entries) {
  if (count > bytes.size() / sizeof(Entry)) return false;
  entries = {reinterpret_cast<const Entry*>(bytes.data()), count};
  bytes = bytes.subspan(entries.size_bytes());
  return true;
}

bool has_valid_entries(const MemorySnapshot::View& view) {
  std::uint64_t arenas = 0;
  for (const SnapshotShard& shard : view.shards) arenas += std::min(shard.arenas, view.header.total_bytes);
  const std::uint64_t end = sizeof(SnapshotHeader) + view.header.image_bytes;
  const auto is_inside = [&](const SnapshotArena& arena) {
    return arena.offset % 16 == 0 && arena.offset <= end && arena.image_bytes - 1 < end - arena.offset;
  };
  const auto has_room_inside = [&](const PendingArena& pending) {
    return pending.index < arenas && pending.room_bytes <= end - view.arenas[pending.index].offset;
  };
  return arenas == view.arenas.size() && std::ranges::all_of(view.arenas, is_inside) &&
         std::ranges::all_of(view.pending, has_room_inside);
}

}  // namespace

SnapshotContents MemorySnapshot::View::contents() const {
  SnapshotContents copy{header, {manifest.begin(), manifest.end()}, {shards.begin(), shards.end()}};
  copy.arenas.reserve(arenas.size());
  if (arenas.size_bytes() >= GrowingBuffer::min_huge_bytes) {  // Saves most page faults of the copy, during the pause.
    auto* const start = reinterpret_cast<std::byte*>(copy.arenas.data());
    ::madvise(start - reinterpret_cast<std::uintptr_t>(start) % SharedMemory::host_page_bytes(), arenas.size_bytes(),
              MADV_HUGEPAGE);
  }
  copy.arenas.assign(arenas.begin(), arenas.end());
  return copy;
}

std::uint64_t MemorySnapshot::padded_bytes(std::uint64_t image_bytes) {
  if (image_bytes >= SharedMemory::min_mapped_bytes) return round_up(image_bytes, SharedMemory::host_page_bytes());
  return GrowingBuffer::rounded_size(image_bytes);
}

bool MemorySnapshot::fits(std::uint64_t image_bytes, std::uint64_t offset, std::uint64_t room_bytes) {
  const bool is_aligned = image_bytes < SharedMemory::min_mapped_bytes || offset % SharedMemory::host_page_bytes() == 0;
  return is_aligned && padded_bytes(image_bytes) <= room_bytes;
}

Result<MemorySnapshot> MemorySnapshot::create() {
  MemorySnapshot snapshot{Descriptor(::memfd_create("lockstep-state", MFD_CLOEXEC))};
  if (!snapshot.file_.is_open()) return system_failure("create", name, errno);
  return snapshot;
}

Result<MemorySnapshot> MemorySnapshot::copy_of(SnapshotReader& source) {
  MemorySnapshot snapshot = LOCKSTEP_TRY(create());
  SnapshotContents contents = source.contents();
  std::vector<std::byte> image;
  for (SnapshotArena& arena : contents.arenas) {
    LOCKSTEP_TRY(source.read_verified_image(arena, image));
    arena.offset = LOCKSTEP_TRY(snapshot.append(image));
  }
  LOCKSTEP_TRY(snapshot.seal(contents));
  return snapshot;
}

Result<void> MemorySnapshot::require_memory(std::uint64_t bytes) {
  constexpr std::uint64_t min_checked_bytes = 4U << 20U;
  if (bytes > checked_bytes_) {
    const std::uint64_t wanted_bytes = std::max(bytes, min_checked_bytes);
    if (check_) LOCKSTEP_TRY(check_(wanted_bytes));
    checked_bytes_ = wanted_bytes;
  }
  checked_bytes_ -= bytes;
  return {};
}

Result<void> MemorySnapshot::set_position(const JournalPosition& position) {
  SnapshotHeader header = LOCKSTEP_TRY(read_header());
  header.index = position.index;
  header.seq = position.seq;
  header.time_ns = position.time_ns;
  header.chain = position.chain;
  return write_header(header);
}

Result<SnapshotReader> MemorySnapshot::reader() const {
  View mapped = LOCKSTEP_TRY(view());
  if (!mapped.pending.empty()) return invalid_memory_snapshot();
  SnapshotContents contents = mapped.contents();
  return SnapshotReader(name, std::move(contents), std::move(mapped.memory));
}

Result<MemorySnapshot::View> MemorySnapshot::view() const {
  const SnapshotHeader header = LOCKSTEP_TRY(read_header());
  auto memory = LOCKSTEP_TRY(SharedMemory::map(file_.get(), name));
  if (memory->bytes().size() != header.total_bytes || header.image_bytes > header.total_bytes - sizeof header)
    return invalid_memory_snapshot();
  View mapped{std::move(memory), header};
  std::span<const std::byte> rest = mapped.memory->bytes().subspan(sizeof header + header.image_bytes);
  if (!take_entries(rest, header.shard_count, mapped.shards) ||
      !take_entries(rest, header.arena_count, mapped.arenas) ||
      !take_entries(rest, header.manifest_bytes, mapped.manifest) || rest.size() % sizeof(PendingArena) != 0 ||
      header.flags != (rest.empty() ? 0 : partly_migrated))
    return invalid_memory_snapshot();
  mapped.header.flags = 0;
  mapped.pending.resize(rest.size() / sizeof(PendingArena));
  std::ranges::copy(rest, reinterpret_cast<std::byte*>(mapped.pending.data()));
  if (!has_valid_entries(mapped)) return invalid_memory_snapshot();
  return mapped;
}

Result<void> MemorySnapshot::begin_update(const SnapshotHeader& current) {
  end_ = sizeof current + current.image_bytes;
  buffer_.clear();
  return write_at(0, object_bytes(SnapshotHeader{}));
}

Result<std::uint64_t> MemorySnapshot::allocate(std::uint64_t image_bytes) {
  constexpr std::size_t min_growing_bytes = 1U << 20U;
  LOCKSTEP_TRY(require_memory(padded_bytes(image_bytes)));
  if (image_bytes >= SharedMemory::min_mapped_bytes) end_ = round_up(end_, SharedMemory::host_page_bytes());
  const std::uint64_t offset = end_;
  end_ += padded_bytes(image_bytes);
  if (image_bytes >= min_growing_bytes) end_ += round_up(image_bytes / 16, SharedMemory::host_page_bytes());
  return offset;
}

Result<void> MemorySnapshot::write(std::uint64_t offset, std::span<const std::byte> bytes) {
  constexpr std::size_t max_buffered_bytes = 256U << 10U;
  if (bytes.size() >= SharedMemory::min_mapped_bytes) return write_at(offset, bytes);
  if (offset != buffer_offset_ + buffer_.size() || buffer_.size() >= max_buffered_bytes) {
    LOCKSTEP_TRY(flush());
    buffer_offset_ = offset;
  }
  buffer_.append_range(bytes);
  return {};
}

Result<void> MemorySnapshot::write_zeros(std::uint64_t begin, std::uint64_t end) {
  static constexpr std::byte zeros[1024] = {};
  for (; begin < end; begin += sizeof zeros)
    LOCKSTEP_TRY(write(begin, std::span(zeros, std::min<std::uint64_t>(sizeof zeros, end - begin))));
  return {};
}

Result<std::uint64_t> MemorySnapshot::append(std::span<const std::byte> image, std::uint64_t room_bytes) {
  room_bytes = std::max<std::uint64_t>(room_bytes, image.size());
  const std::uint64_t offset = LOCKSTEP_TRY(allocate(room_bytes));
  LOCKSTEP_TRY(write(offset, image));
  LOCKSTEP_TRY(write_zeros(offset + image.size(), offset + padded_bytes(room_bytes)));
  return offset;
}

void MemorySnapshot::discard(std::uint64_t begin, std::uint64_t end) const {
  constexpr int mode = FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE;
  begin = round_up(begin, SharedMemory::host_page_bytes());
  end -= end % SharedMemory::host_page_bytes();
  // A failure only wastes memory.
  if (begin < end) ::fallocate(file_.get(), mode, static_cast<off_t>(begin), static_cast<off_t>(end - begin));
}

Result<void> MemorySnapshot::seal(const SnapshotContents& contents) {
  SnapshotHeader header = contents.header;
  LOCKSTEP_TRY(begin_table(header, contents.shards));
  LOCKSTEP_TRY(add_entries(contents.arenas));
  return end_table(header, contents.manifest, {});
}

Result<void> MemorySnapshot::begin_table(SnapshotHeader& header, std::span<const SnapshotShard> shards) {
  end_ = round_up(end_, SharedMemory::host_page_bytes());
  header.image_bytes = end_ - sizeof header;
  header.shard_count = static_cast<std::uint32_t>(shards.size());
  header.arena_count = 0;
  for (const SnapshotShard& shard : shards) header.arena_count += shard.arenas;
  header.hole_count = 0;
  header.wakeup_count = 0;
  header.key_bytes = 0;
  header.table_bytes = table_bytes_of(header);
  return write_next(std::as_bytes(shards));
}

Result<void> MemorySnapshot::end_table(SnapshotHeader header, std::span<const std::byte> manifest,
                                       std::span<const PendingArena> pending) {
  LOCKSTEP_ASSERT(end_ == sizeof header + header.image_bytes + header.table_bytes, "each arena must have one entry");
  header.flags = pending.empty() ? 0 : partly_migrated;
  header.manifest_bytes = manifest.size();
  header.manifest_digest = xxh3_64(manifest);
  LOCKSTEP_TRY(write_next(manifest));
  LOCKSTEP_TRY(write_next(std::as_bytes(pending)));
  LOCKSTEP_TRY(flush());
  header.total_bytes = end_;
  if (::ftruncate(file_.get(), static_cast<off_t>(end_)) != 0) return system_failure("truncate", name, errno);
  return write_header(header);
}

/// Reads and validates the header. Replaces its magic number with that of a snapshot file, so that a SnapshotWriter
/// accepts the header.
Result<SnapshotHeader> MemorySnapshot::read_header() const {
  SnapshotHeader header;
  const ssize_t got = ::pread(file_.get(), &header, sizeof header, 0);
  if (got < 0) return system_failure("read", name, errno);
  if (got != sizeof header || header.magic != memory_snapshot_magic || header.checksum != page_checksum(header) ||
      header.version != memory_snapshot_version || header.genesis_bytes > snapshot_genesis_bytes)
    return invalid_memory_snapshot();
  header.magic = snapshot_magic;
  return header;
}

Result<void> MemorySnapshot::write_header(SnapshotHeader header) {
  header.magic = memory_snapshot_magic;
  header.version = memory_snapshot_version;
  header.checksum = page_checksum(header);
  return write_at(0, object_bytes(header));
}

Result<void> MemorySnapshot::write_at(std::uint64_t offset, std::span<const std::byte> bytes) {
  for (std::size_t done = 0; done < bytes.size();) {
    const ssize_t written = ::pwrite(file_.get(), &bytes[done], bytes.size() - done, static_cast<off_t>(offset + done));
    if (written < 0 && errno != EINTR) return system_failure("write", name, errno);
    if (written > 0) done += static_cast<std::size_t>(written);
  }
  return {};
}

Result<void> MemorySnapshot::write_next(std::span<const std::byte> bytes) {
  return write(std::exchange(end_, end_ + bytes.size()), bytes);
}

Result<void> MemorySnapshot::flush() {
  LOCKSTEP_TRY(write_at(buffer_offset_, buffer_));
  buffer_.clear();
  return {};
}

}  // namespace lockstep
