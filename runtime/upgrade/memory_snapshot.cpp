// SPDX-License-Identifier: Apache-2.0
#include "runtime/upgrade/memory_snapshot.hpp"

#include <fcntl.h>
#include <fmt/format.h>
#include <sys/mman.h>

#include <algorithm>
#include <cerrno>

#include "base/error.hpp"
#include "runtime/execution/execution.hpp"

namespace lockstep {
namespace {

constexpr const char* memory_snapshot_name = "the upgrade's in-memory snapshot";

std::unexpected<Error> invalid_memory_snapshot() {
  return fail(ErrorCode::corrupt,
              fmt::format("{} is incomplete or has the format of another version of lockstep", memory_snapshot_name));
}

/// Moves `count` entries from the start of `bytes` to `entries`. Returns false if `bytes` is too short.
template <class Entry>
bool take_entries(std::span<const std::byte>& bytes, std::uint64_t count, std::vector<Entry>& entries) {
  if (count > bytes.size() / sizeof(Entry)) return false;
  entries.resize(count);
  std::ranges::copy(bytes.first(count * sizeof(Entry)), reinterpret_cast<std::byte*>(entries.data()));
  bytes = bytes.subspan(count * sizeof(Entry));
  return true;
}

bool has_valid_entries(const SnapshotContents& contents) {
  std::uint64_t arenas = 0;
  for (const SnapshotShard& shard : contents.shards) arenas += std::min(shard.arenas, contents.header.total_bytes);
  const std::uint64_t end = sizeof(SnapshotHeader) + contents.header.image_bytes;
  return arenas == contents.arenas.size() && std::ranges::all_of(contents.arenas, [&](const SnapshotArena& arena) {
           return arena.offset % 16 == 0 && arena.offset <= end && arena.image_bytes - 1 < end - arena.offset;
         });
}

}  // namespace

Result<MemorySnapshot> MemorySnapshot::create(std::uint64_t reserve_bytes) {
  MemorySnapshot snapshot{Descriptor(::memfd_create("lockstep-state", MFD_CLOEXEC))};
  if (!snapshot.file_.is_open()) return system_failure("create", memory_snapshot_name, errno);
  // Write zeros to fault the pages in now. In a virtual machine, the host provides memory only on first access.
  const std::vector<std::byte> zeros(std::min<std::uint64_t>(reserve_bytes, 1U << 20U));
  for (std::uint64_t at = 0; at < reserve_bytes; at += zeros.size()) LOCKSTEP_TRY(snapshot.write_at(at, zeros));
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

Result<void> MemorySnapshot::capture(Execution& execution, const SnapshotHeader& header,
                                     std::span<const std::byte> manifest) {
  LOCKSTEP_TRY(begin_update({}));
  const Genesis genesis = LOCKSTEP_TRY(decode_genesis(std::as_bytes(std::span(header.genesis, header.genesis_bytes))));
  SnapshotContents contents{header, {manifest.begin(), manifest.end()}};
  std::vector<std::vector<SavedTables>> saved;
  for (std::uint32_t i = 0; i < execution.executors(); ++i) saved.push_back(save_tables(execution.executor(i)));
  for (std::uint32_t number = 0; number < genesis.shards; ++number) {
    const std::uint32_t executor = executor_of(number, execution.executors());
    const SavedTables tables = std::move(saved[executor][number]);
    Shard& shard = execution.host(executor).shard(number);
    ShardMemory& memory = shard.memory;
    memory.digest();
    contents.shards.push_back({shard.effects, memory.arena_count() + 1, tables.digest});
    const std::uint64_t tables_offset = LOCKSTEP_TRY(append(tables.image));
    contents.arenas.push_back({0, 0, 0, tables.image.size(), tables_offset, arena_digest(tables.image)});
    for (std::uint32_t i = 0; i < memory.arena_count(); ++i) {
      const Address owner = memory.owner_of(i);
      const std::uint64_t offset = LOCKSTEP_TRY(append(memory.image(i)));
      contents.arenas.push_back({owner.type, 0, owner.key, memory.image(i).size(), offset, memory.digest_of(i)});
    }
  }
  return seal(contents);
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
  const SnapshotHeader header = LOCKSTEP_TRY(read_header());
  auto memory = LOCKSTEP_TRY(SharedMemory::map(file_.get(), memory_snapshot_name));
  if (memory->bytes().size() != header.total_bytes || header.image_bytes > header.total_bytes - sizeof header)
    return invalid_memory_snapshot();
  SnapshotContents contents{header};
  std::span<const std::byte> rest = memory->bytes().subspan(sizeof header + header.image_bytes);
  if (!take_entries(rest, header.shard_count, contents.shards) ||
      !take_entries(rest, header.arena_count, contents.arenas) ||
      !take_entries(rest, header.manifest_bytes, contents.manifest) || !has_valid_entries(contents))
    return invalid_memory_snapshot();
  return SnapshotReader(memory_snapshot_name, std::move(contents), std::move(memory));
}

Result<void> MemorySnapshot::begin_update(const SnapshotHeader& current) {
  end_ = sizeof current + current.image_bytes;
  buffer_.clear();
  return write_at(0, object_bytes(SnapshotHeader{}));
}

Result<std::uint64_t> MemorySnapshot::append(std::span<const std::byte> image) {
  constexpr std::size_t max_buffered_bytes = 1U << 20U;
  constexpr std::size_t min_growing_bytes = 1U << 20U;
  const bool has_own_pages = image.size() >= SharedMemory::min_mapped_bytes;
  if (has_own_pages || buffer_.size() >= max_buffered_bytes) LOCKSTEP_TRY(flush_page());
  const std::uint64_t offset = end_ + buffer_.size();
  if (has_own_pages) {
    LOCKSTEP_TRY(write_next(image));
    LOCKSTEP_TRY(flush_page());
    if (image.size() >= min_growing_bytes) leave_gap(round_up(image.size() / 16, SharedMemory::host_page_bytes()));
  } else {
    buffer_.insert(buffer_.end(), image.begin(), image.end());
  }
  return offset;
}

Result<void> MemorySnapshot::seal(const SnapshotContents& contents) {
  LOCKSTEP_TRY(flush_page());
  SnapshotHeader header = contents.header;
  header.image_bytes = end_ - sizeof header;
  header.shard_count = static_cast<std::uint32_t>(contents.shards.size());
  header.arena_count = contents.arenas.size();
  header.hole_count = 0;
  header.manifest_bytes = contents.manifest.size();
  header.manifest_digest = xxh3_64(contents.manifest);
  LOCKSTEP_TRY(write_next(std::as_bytes(std::span(contents.shards))));
  LOCKSTEP_TRY(write_next(std::as_bytes(std::span(contents.arenas))));
  header.table_bytes = end_ - sizeof header - header.image_bytes;
  LOCKSTEP_TRY(write_next(contents.manifest));
  header.total_bytes = end_;
  if (::ftruncate(file_.get(), static_cast<off_t>(end_)) != 0)
    return system_failure("truncate", memory_snapshot_name, errno);
  return write_header(header);
}

/// Reads and validates the header. Replaces its magic number with that of a snapshot file, so that a SnapshotWriter
/// accepts the header.
Result<SnapshotHeader> MemorySnapshot::read_header() const {
  SnapshotHeader header;
  const ssize_t got = ::pread(file_.get(), &header, sizeof header, 0);
  if (got < 0) return system_failure("read", memory_snapshot_name, errno);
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
    if (written < 0 && errno != EINTR) return system_failure("write", memory_snapshot_name, errno);
    if (written > 0) done += static_cast<std::size_t>(written);
  }
  return {};
}

Result<void> MemorySnapshot::write_next(std::span<const std::byte> bytes) {
  return write_at(std::exchange(end_, end_ + bytes.size()), bytes);
}

/// Skips `bytes`, and frees any pages that create() has allocated there.
void MemorySnapshot::leave_gap(std::uint64_t bytes) {
  constexpr int mode = FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE;
  ::fallocate(file_.get(), mode, static_cast<off_t>(end_), static_cast<off_t>(bytes));  // A failure only wastes memory.
  end_ += bytes;
}

/// Writes the buffer, followed by zeros up to the end of a page.
Result<void> MemorySnapshot::flush_page() {
  buffer_.resize(round_up(end_ + buffer_.size(), SharedMemory::host_page_bytes()) - end_);
  LOCKSTEP_TRY(write_next(buffer_));
  buffer_.clear();
  return {};
}

}  // namespace lockstep
