// SPDX-License-Identifier: Apache-2.0
#include "journal/read/read_cache.hpp"

#include <sys/mman.h>

#include <algorithm>
#include <array>
#include <cstring>

#include "journal/format/block.hpp"
#include "journal/format/directory.hpp"
#include "journal/format/hash_log.hpp"

namespace lockstep {

void ReadCache::start(std::uint64_t max_bytes) {
  stop();
  left_bytes_ = max_bytes;
  is_active_ = true;
}

void ReadCache::stop() {
  is_active_ = false;
  by_path_.clear();
  by_id_.clear();
  mappings_.clear();
  unused_ = {};
}

Result<FileId> ReadCache::open(const std::string& path, OpenMode mode) {
  const FileId id = LOCKSTEP_TRY(disk_.open(path, mode));
  const std::string_view name = std::string_view(path).substr(path.rfind('/') + 1);
  if (!is_active_ || (name != hash_log_name && !segment_id_of(name))) return id;
  std::shared_ptr<File>& file = by_path_[path];
  if (file == nullptr) {
    file = std::make_shared<File>();
    file->stable_sectors = disk_.size(id).value_or(0) / disk_block_bytes;
  }
  by_id_[id] = file;
  return id;
}

void ReadCache::close(FileId file) {
  if (is_active_) by_id_.erase(file);
  disk_.close(file);
}

Result<std::size_t> ReadCache::read(FileId file, std::uint64_t offset, std::span<std::byte> into) {
  const auto found = by_id_.find(file);
  if (found == by_id_.end()) return disk_.read(file, offset, into);
  File& cached = *found->second;
  std::size_t done = 0;
  while (done < into.size()) {
    const std::uint64_t at = offset + done;
    const std::span<std::byte> rest = into.subspan(done);
    const auto next = cached.sectors.lower_bound(at / disk_block_bytes);
    const std::uint64_t next_at = next == cached.sectors.end() ? UINT64_MAX : next->first * disk_block_bytes;
    if (next_at <= at) {
      const std::size_t bytes = std::min<std::uint64_t>(rest.size(), next_at + disk_block_bytes - at);
      std::memcpy(rest.data(), next->second + (at - next_at), bytes);
      done += bytes;
    } else {
      const std::size_t wanted = std::min<std::uint64_t>(rest.size(), next_at - at);
      const std::size_t got = LOCKSTEP_TRY(read_missing(file, cached, at, rest.first(wanted)));
      done += got;
      if (got < wanted) break;
    }
  }
  return done;
}

/// Reads a range that has no cached sector, and keeps the whole sectors in it.
Result<std::size_t> ReadCache::read_missing(FileId id, File& file, std::uint64_t offset, std::span<std::byte> into) {
  const std::size_t got = LOCKSTEP_TRY(disk_.read(id, offset, into));
  const std::uint64_t end = std::min(file.stable_sectors, (offset + got) / disk_block_bytes);
  for (std::uint64_t sector = round_up_to_block(offset) / disk_block_bytes; sector < end; ++sector) {
    const std::byte* const copy = keep(into.subspan(sector * disk_block_bytes - offset, disk_block_bytes));
    if (copy != nullptr) file.sectors.emplace_hint(file.sectors.end(), sector, copy);
  }
  return got;
}

/// Returns a copy of a sector, or null if there is no memory for it.
const std::byte* ReadCache::keep(std::span<const std::byte> sector) {
  static constexpr std::array<std::byte, disk_block_bytes> zeros = {};
  constexpr std::size_t mapping_bytes = 4U << 20U;
  constexpr std::size_t entry_bytes = 64;  // Of File::sectors.
  if (left_bytes_ < entry_bytes + sector.size()) return nullptr;
  left_bytes_ -= entry_bytes;
  if (all_zero(sector)) return zeros.data();
  left_bytes_ -= sector.size();
  if (unused_.empty()) {
    void* const memory = ::mmap(nullptr, mapping_bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (memory == MAP_FAILED) return nullptr;
    mappings_.emplace_back(memory, [](void* mapping) { ::munmap(mapping, mapping_bytes); });
    unused_ = {static_cast<std::byte*>(memory), mapping_bytes};
  }
  std::byte* const copy = unused_.data();
  std::memcpy(copy, sector.data(), sector.size());
  unused_ = unused_.subspan(sector.size());
  return copy;
}

void ReadCache::forget_from(FileId file, std::uint64_t offset) {
  const auto found = by_id_.find(file);
  if (found == by_id_.end()) return;
  File& cached = *found->second;
  cached.stable_sectors = std::min(cached.stable_sectors, offset / disk_block_bytes);
  cached.sectors.erase(cached.sectors.lower_bound(cached.stable_sectors), cached.sectors.end());
}

Result<void> ReadCache::write(FileId file, std::uint64_t offset, std::span<const std::byte> bytes) {
  forget_from(file, offset);
  return disk_.write(file, offset, bytes);
}

Result<void> ReadCache::write_zeros(FileId file, std::uint64_t offset, std::uint64_t bytes) {
  forget_from(file, offset);
  return disk_.write_zeros(file, offset, bytes);
}

Result<void> ReadCache::truncate(FileId file, std::uint64_t bytes) {
  forget_from(file, bytes);
  return disk_.truncate(file, bytes);
}

void ReadCache::submit_write(FileId file, std::uint64_t offset, std::span<const iovec> pieces, std::uint64_t token,
                             WriteMode mode) {
  forget_from(file, offset);
  disk_.submit_write(file, offset, pieces, token, mode);
}

Result<void> ReadCache::rename(const std::string& from, const std::string& to) {
  if (is_active_) {
    by_path_.erase(from);
    by_path_.erase(to);
  }
  return disk_.rename(from, to);
}

Result<void> ReadCache::remove(const std::string& path) {
  if (is_active_) by_path_.erase(path);
  return disk_.remove(path);
}

}  // namespace lockstep
